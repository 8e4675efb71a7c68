import { createRng } from '#model/random.ts';

// The work of the chain and strategy demos: counting bright objects in noisy frames. The frames are generated, so the right answer
// is known. The functions that handlers run are passed on as source text, and so may use nothing outside themselves.

const WIDTH = 480;
const HEIGHT = 360;
const CELL = 40;

export interface Frame {
  /** Grey values, row by row. */
  readonly pixels: Uint8Array;
  readonly objects: number;
}

/** At most one disc in each cell of a grid, so that none touch. */
export function makeFrame(seed: number): Frame {
  const random = createRng(`frame ${seed}`);
  const pixels = Uint8Array.from({ length: WIDTH * HEIGHT }, () => 20 + random.next() * 90);
  let objects = 0;
  for (let top = 0; top < HEIGHT; top += CELL)
    for (let left = 0; left < WIDTH; left += CELL) {
      if (random.next() < 0.7) continue;
      objects++;
      const radius = 2.5 + random.next() * 8;
      const [centreX, centreY] = [14 + random.next() * 12, 14 + random.next() * 12];
      for (let y = 0; y < CELL; y++)
        for (let x = 0; x < CELL; x++)
          if (Math.hypot(x - centreX, y - centreY) <= radius)
            pixels[(top + y) * WIDTH + left + x] = 160 + random.next() * 90;
    }
  return { pixels, objects };
}

/** A 3 x 3 box filter. */
function smooth(pixels: Uint8Array, width: number): Uint8Array {
  return pixels.map((own, i) => {
    let sum = 0;
    for (let row = i - width; row <= i + width; row += width)
      sum += (pixels[row - 1] ?? own) + (pixels[row] ?? own) + (pixels[row + 1] ?? own);
    return sum / 9;
  });
}

/** Connected bright regions, looking at every `step`th pixel of every `step`th row. */
function countObjects(pixels: Uint8Array, width: number, step: number): number {
  const seen = new Uint8Array(pixels.length);
  let objects = 0;
  for (let row = 0; row < pixels.length; row += width * step)
    for (let start = row; start < row + width; start += step) {
      if (seen[start] || (pixels[start] ?? 0) < 140) continue;
      objects++;
      for (const open = [start]; open.length > 0;) {
        const i = open.pop() ?? 0;
        if (seen[i] || (pixels[i] ?? 0) < 140) continue;
        seen[i] = 1;
        open.push(i - step, i + step, i - width * step, i + width * step);
      }
    }
  return objects;
}

const STEPS = { accurate: 1, fast: 10 } as const;
export type Variant = keyof typeof STEPS;

/** The share of objects that a variant counts, over the first `frames` frames. */
export function measureAccuracy(variant: Variant, frames: number): number {
  let [missed, total] = [0, 0];
  for (const { pixels, objects } of Array.from({ length: frames }, (_, seed) => makeFrame(seed))) {
    missed += Math.abs(objects - countObjects(smooth(pixels, WIDTH), WIDTH, STEPS[variant]));
    total += objects;
  }
  return Number((1 - missed / total).toFixed(2));
}

/** `work` is an expression of `body` and `request`. */
const server = (work: string): string[] => [
  process.execPath,
  '-e',
  `const smooth = ${smooth}, count = ${countObjects}, width = ${WIDTH};
require('node:http').createServer(async (request, response) => {
  const body = await require('node:stream/consumers').buffer(request).catch(() => Buffer.alloc(0));
  const result = await Promise.resolve().then(async () => ${work}).catch(() => void (response.statusCode = 400));
  response.end(result instanceof Uint8Array ? result : JSON.stringify(result));
}).listen(process.env.PORT, '127.0.0.1');`,
];

/** Commands of HTTP servers. */
export const HANDLERS = {
  smooth: server('smooth(body, width)'),
  count: (variant: Variant) => server(`({ variant: '${variant}', objects: count(body, width, ${STEPS[variant]}) })`),
  smoothAndCount: (variant: Variant) =>
    server(`({ variant: '${variant}', objects: count(smooth(body, width), width, ${STEPS[variant]}) })`),
  exposure: server('({ brightness: Math.round(body.reduce((a, b) => a + b, 0) / body.length) })'),
  /** Merges the JSON parts of a join. */
  report: server(`Object.assign({}, ...await Promise.all(
    [...(await new Response(body, { headers: request.headers }).formData()).values()]
      .map(async (part) => JSON.parse(await part.text()))))`),
};

/** The machine that the accurate variant needs, and that loses power. */
export const STRONG_NODE = 3;
export const peerSettings = (node: number): { labels: Record<string, string> } => ({
  labels: { type: node === STRONG_NODE ? 'strong' : 'small' },
});

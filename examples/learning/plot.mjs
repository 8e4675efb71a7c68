// Usage: node plot.mjs [URL] [FILE]
// Asks the service about 200 new pictures every second, and plots the accuracy in the terminal and to FILE, until Ctrl-C.
// It exits with 1 if no answer came, or if one was not clearly better than chance.
import { writeFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { makePictures } from './digits.mjs';

const [url = 'http://127.0.0.1:8600', file = 'accuracy.svg'] = process.argv.slice(2);
const COLORS = { federated: '#0b62a4', gossip: '#b85400' };
const CHANCE = 0.1;
const points = [];
/** A parent process can name events, which are drawn as vertical lines. */
const marks = [];
process.on('message', (text) => marks.push({ seconds: performance.now() / 1000, text }));

function drawSvg() {
  const end = Math.ceil(points.at(-1).seconds / 10) * 10;
  const x = (seconds) => (60 + (640 * seconds) / end).toFixed(1);
  const y = (share) => (280 - 240 * share).toFixed(1);
  const label = (left, top, text, color = '#333') => `<text x="${left}" y="${top}" fill="${color}">${text}</text>`;
  const rule = (share, text) => `<path d="M60 ${y(share)}H700" stroke="#ddd"/>${label(30, y(share - 0.02), text)}`;
  const ticks = [0, 1, 2, 3, 4, 5];
  return [
    '<svg xmlns="http://www.w3.org/2000/svg" width="730" height="315" font-family="sans-serif" font-size="13" text-anchor="middle">',
    '<rect width="730" height="315" fill="white"/>',
    label(145, 22, 'Accuracy on new pictures'),
    ...Object.entries(COLORS).map(([method, color], i) => label(570 + 95 * i, 22, `● ${method}`, color)),
    ...ticks.map((i) => rule(i / 5, `${20 * i}%`) + label(x((end * i) / 5), 302, `${(end * i) / 5} s`)),
    rule(CHANCE, 'chance'),
    ...marks.map(({ seconds, text }) => `<path d="M${x(seconds)} 40V230" stroke="#888" stroke-dasharray="4"/>${label(x(seconds), 246, text)}`),
    ...points.map((one) => `<circle cx="${x(one.seconds)}" cy="${y(one.share)}" r="3.5" fill="${COLORS[one.method]}"/>`),
    '</svg>\n',
  ].join('\n');
}

async function measure() {
  const pictures = makePictures(20);
  const body = JSON.stringify(pictures.map(({ pixels }) => pixels));
  const response = await fetch(new URL('/predict', url), { method: 'POST', body, signal: AbortSignal.timeout(15_000) });
  if (!response.ok) throw new Error(`status ${response.status}`);
  const { method, digits } = await response.json();
  return { method, share: pictures.filter(({ digit }, i) => digit === digits[i]).length / pictures.length };
}

for (const signal of ['SIGINT', 'SIGTERM'])
  process.on(signal, () => process.exit(points.length > 0 && points.every(({ share }) => share > 2 * CHANCE) ? 0 : 1));

for (; ; await delay(1000)) {
  const { method, share, error } = await measure().catch((error) => ({ error }));
  const seconds = performance.now() / 1000;
  const time = `${seconds.toFixed(0).padStart(4)} s`;
  if (error) console.log(`${time}  no answer (${error.cause?.code ?? error.message})`);
  else {
    console.log(`${time}  ${method.padEnd(9)} |${'#'.repeat(Math.round(40 * share)).padEnd(40)}| ${Math.round(100 * share)}%`);
    points.push({ seconds, method, share });
    writeFileSync(file, drawSvg());
  }
}

import type { FileView } from '#features/data/backup-files/schemas.ts';
import { setNewest } from '#model/set-newest.ts';
import { ApiError, request, sleep } from './api.ts';

/** A larger picture is never read whole. */
export const PICTURE_BYTES = 32 * 1024 ** 2;
/** A JPEG's EXIF segment has at most 64 KiB, and is among the first. */
const HEAD_BYTES = 72 * 1024;
const SIDE_PIXELS = 192;
/** About 30 MB of pixels. */
const CACHED = 200;
/** A browser opens six connections to a peer, and the rest of the page needs some. */
const CONCURRENCY = 3;
/** A tile that scrolls past sooner costs no request. */
const SETTLE_MS = 100;
const RETRY_MS = 2000;
const MAX_RETRY_MS = 8000;
/** By EXIF orientation: clockwise quarter turns, which follow the mirroring. */
const TURNS = [0, 0, 0, 2, 2, 3, 1, 1, 3];
const MIRRORED = [2, 4, 5, 7];

/** Undefined stands for a file that the browser cannot decode. */
const cache = new Map<string, ImageData | undefined>();
const running = new Set<Promise<unknown>>();

/** The square in the middle of a picture. Only pixels leave the file, so nothing in it can run. */
async function shrink(file: Blob, orientation = 1): Promise<ImageData | undefined> {
  const context = new OffscreenCanvas(SIDE_PIXELS, SIDE_PIXELS).getContext('2d', { willReadFrequently: true });
  const picture = context && (await createImageBitmap(file).catch(() => undefined));
  if (!picture) return undefined;
  const scale = SIDE_PIXELS / Math.min(picture.width, picture.height);
  context.imageSmoothingQuality = 'medium';
  context.translate(SIDE_PIXELS / 2, SIDE_PIXELS / 2);
  context.rotate(((TURNS[orientation] ?? 0) * Math.PI) / 2);
  context.scale(MIRRORED.includes(orientation) ? -scale : scale, scale);
  context.drawImage(picture, -picture.width / 2, -picture.height / 2);
  picture.close();
  return context.getImageData(0, 0, SIDE_PIXELS, SIDE_PIXELS);
}

async function embeddedIn(head: Blob): Promise<ImageData | undefined> {
  const [exif, bytes] = await Promise.all([import('exifr/dist/mini.esm.mjs'), head.arrayBuffer()]);
  const small = await exif.thumbnail(bytes);
  return small && (await shrink(new Blob([small]), await exif.orientation(bytes)));
}

async function load(url: string, { path, sizeBytes }: FileView, signal: AbortSignal): Promise<ImageData | undefined> {
  const read = async (most: number) => (await request('GET', `${url}&maxBytes=${most}`, undefined, signal)).blob();
  // Only Apple's browsers decode HEIC. Any other would fetch megabytes for nothing.
  if (/\.heic$/i.test(path) && !navigator.vendor.startsWith('Apple')) return undefined;
  const mayEmbed = sizeBytes > HEAD_BYTES && /\.jpe?g$/i.test(path);
  const embedded = mayEmbed ? await embeddedIn(await read(HEAD_BYTES)).catch(() => undefined) : undefined;
  return embedded ?? (sizeBytes <= PICTURE_BYTES ? await shrink(await read(PICTURE_BYTES)) : undefined);
}

/** Undefined if there is none, or once `signal` is aborted. Until then it tries again while the peer is busy or away. */
export async function thumbnailOf(url: string, file: FileView, signal: AbortSignal): Promise<ImageData | undefined> {
  const key = `${url} ${file.modifiedAt} ${file.sizeBytes}`;
  for (let waitMs = SETTLE_MS; !cache.has(key); waitMs = Math.max(RETRY_MS, 2 * waitMs)) {
    await sleep(Math.min(waitMs, MAX_RETRY_MS));
    while (running.size >= CONCURRENCY && !signal.aborted) await Promise.race(running);
    if (signal.aborted) return undefined;
    const work: Promise<unknown> = load(url, file, signal)
      .then(
        (pixels) => setNewest(cache, key, pixels, CACHED),
        (error: unknown) => error,
      )
      .finally(() => running.delete(work));
    running.add(work);
    const error = await work;
    if (error instanceof ApiError && error.view.code === 'not_found') return undefined;
  }
  return cache.get(key);
}

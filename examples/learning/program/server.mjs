// What the three programs share: their part of the data, and JSON over HTTP.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import { accuracy, PIXELS, predict } from './model.mjs';

export const ROUND_MS = 100;
/** A replica gets requests once its model has reached this accuracy. */
const READY_ACCURACY = 0.7;

export const { training, validation } = JSON.parse(readFileSync('part.json', 'utf8'));

/** Returns undefined if that replica does not answer, as during its start or failover. */
export async function call(address, path, body = {}) {
  try {
    const options = { method: 'POST', body: JSON.stringify(body), signal: AbortSignal.timeout(1000) };
    const response = await fetch(`http://${address}${path}`, options);
    return response.ok ? await response.json() : undefined;
  } catch {
    return undefined;
  }
}

/** `routes` maps each path to a function from the request's JSON to the answer's. */
export function serve(routes) {
  createServer(async (request, response) => {
    try {
      if (!Object.hasOwn(routes, request.url)) throw new Error(`expected one of ${Object.keys(routes).join(', ')}`);
      response.end(`${JSON.stringify(routes[request.url](JSON.parse((await text(request)) || '{}')))}\n`);
    } catch (error) {
      response.writeHead(400).end(`${error.message}\n`);
    }
  }).listen(Number(process.env.PORT), process.env.LISTEN_ADDRESS);
}

/** The routes of an endpoint. `current` returns its latest model. */
export function predictionRoutes(method, current) {
  let isReady = false;
  const isPicture = (pixels) => Array.isArray(pixels) && pixels.length === PIXELS && pixels.every(Number.isFinite);
  return {
    '/predict': (pictures) => {
      if (!Array.isArray(pictures) || !pictures.every(isPicture))
        throw new Error(`expected a list of pictures, each a list of ${PIXELS} numbers`);
      return { method, digits: pictures.map((pixels) => predict(current(), pixels)) };
    },
    '/quality': () => ({ accuracy: accuracy(current(), validation) }),
    '/ready': () => {
      isReady ||= accuracy(current(), validation) >= READY_ACCURACY;
      if (!isReady) throw new Error('the model is still learning');
      return { isReady };
    },
  };
}

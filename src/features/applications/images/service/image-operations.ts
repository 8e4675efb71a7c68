import { encode } from '@ipld/dag-cbor';
import { type Static, Type } from 'typebox';
import type { Peer } from '#core/peer/peer.ts';
import { referencedImages, relevanceRank } from '#core/state/image-references.ts';
import { readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { frame, splitFrames } from '#model/framing.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { checker } from '#model/record-schemas.ts';
import { slices } from '#storage/transfer/chunk-exchange.ts';
import type { ImageStore, LocalImage } from '#ports/images.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import { Wanted } from './image-exchange.ts';
import type { ImageFetcher, OnTransfer } from './image-fetcher.ts';

// Peer requests that make another machine fetch an image or list its images.

const METHOD_BRING = 'image.bring';
const METHOD_LIST = 'image.list';
const LIST_TIMEOUT_MS = 10_000;
const MAX_LISTED = 8192;
const MAX_REFERENCES = 256;
const MAX_LIST_BYTES = LIMITS.rpcFrameBytes * 0.75;

const TransferLine = Type.Object({
  words: Type.String({ maxLength: 256 }),
  percent: Type.Integer(),
  done: Type.Boolean(),
});
type TransferLine = Static<typeof TransferLine>;
const checkTransferLine = checker(TransferLine);
const checkList = checker(
  Type.Array(
    Type.Object({
      id: Type.String({ maxLength: 128 }),
      references: Type.Array(Type.String({ maxLength: 512 }), { maxItems: MAX_REFERENCES }),
      sizeBytes: Type.Integer({ minimum: 0 }),
    }),
    { maxItems: MAX_LISTED },
  ),
);

export interface ImageOperations {
  /** Resolves when the image is on `to`, which may be this machine. */
  bring(reference: string, to: NodeId, onProgress: OnTransfer, signal: AbortSignal): Promise<void>;
  /** The images of each connected machine. A machine that fails or times out has an empty list. */
  list(signal: AbortSignal): Promise<ReadonlyMap<NodeId, readonly LocalImage[]>>;
  onRequest(method: string, signal: AbortSignal): Promise<Uint8Array> | undefined;
  onStream(method: string, payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> | undefined;
}

/** As much as one answer holds, the most relevant first. An image with many tags takes several entries. */
export function fitList(images: readonly LocalImage[], referenced: ReadonlySet<string>) {
  const rankOf = relevanceRank(referenced);
  const entries = images.flatMap((image) => {
    const parts = image.references.length === 0 ? [[]] : [...slices(image.references, MAX_REFERENCES)];
    return parts.map((references) => ({
      entry: { ...image, references },
      rank: Math.min(...[image.id, ...references].map(rankOf)),
    }));
  });
  let bytes = 0;
  return entries
    .sort((a, b) => a.rank - b.rank)
    .slice(0, MAX_LISTED)
    .map(({ entry }) => entry)
    .filter((entry) => (bytes += JSON.stringify(entry).length) <= MAX_LIST_BYTES);
}

export function createImageOperations(deps: {
  readonly peer: Peer;
  readonly transport: Transport;
  readonly imageStore: ImageStore;
  readonly fetcher: Pick<ImageFetcher, 'bring'>;
}): ImageOperations {
  const { peer, transport, imageStore, fetcher } = deps;

  async function serveBring(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    // Writes one report at a time. Of the reports that arrive during a write, only the latest is sent.
    let next: TransferLine | undefined;
    let writing: Promise<void> | undefined;
    const report = (progress: TransferLine): void => {
      next = progress;
      writing ??= (async () => {
        for (let now: TransferLine | undefined = next; now !== undefined; now = next) {
          next = undefined;
          await stream.write(frame(encode(now)));
        }
      })().finally(() => {
        writing = undefined;
      });
      writing.catch(() => {});
    };
    try {
      const { image } = readMessage(payload, Wanted, 'an image to fetch');
      await fetcher.bring(image, signal, (words, percent) => report({ words, percent, done: false }));
      await writing;
      await stream.write(frame(encode({ words: 'there', percent: 100, done: true })));
      await stream.end();
    } catch (error) {
      stream.abort(toTaskOrgError(error));
    }
  }

  const localList = (signal: AbortSignal): Promise<readonly LocalImage[]> => imageStore.list(signal).catch(() => []);

  async function serveList(signal: AbortSignal): Promise<Uint8Array> {
    const images = await localList(signal);
    return encode(fitList(images, referencedImages(peer.state(), peer.pending().values())));
  }

  return {
    bring: async (reference, to, onProgress, signal) => {
      if (to === peer.self) return fetcher.bring(reference, signal, onProgress);
      const stream = await transport.openStream(to, METHOD_BRING, encode({ image: reference }), signal);
      await stream.end();
      let isThere = false;
      for await (const { body } of splitFrames(stream.source, { prefixBytes: 0, maxBodyBytes: LIMITS.rpcFrameBytes })) {
        const { words, percent, done } = readMessage(body, checkTransferLine, 'the progress of an image');
        isThere = done;
        if (!done) onProgress(words, percent);
      }
      if (!isThere) throw new TaskOrgError('unreachable', 'the machine did not say whether it has the image');
    },
    list: async (signal) => {
      const limited = AbortSignal.any([signal, AbortSignal.timeout(LIST_TIMEOUT_MS)]);
      const others = transport.connected().map(async (node): Promise<[NodeId, readonly LocalImage[]]> => {
        return [
          node,
          (await tryAsk(transport, node, METHOD_LIST, checkList, { timeoutMs: LIST_TIMEOUT_MS, signal })) ?? [],
        ];
      });
      return new Map(await Promise.all([localList(limited).then((all) => [peer.self, all] as const), ...others]));
    },
    onRequest: (method, signal) => (method === METHOD_LIST ? serveList(signal) : undefined),
    onStream: (method, payload, stream, signal) =>
      method === METHOD_BRING ? serveBring(payload, stream, signal) : undefined,
  };
}

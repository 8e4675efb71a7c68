import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { pipeline } from 'node:stream';
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { readFrames } from '#features/compute/chains/frames.ts';
import { connectDirect, DirectListener } from '#features/compute/chains/service/direct-link.ts';
import { PeerStreams } from '#features/compute/chains/service/peer-streams.ts';
import { nodeId } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { Recorder } from '#test/contract/transport-recorder.ts';
import { createMemoryTransport, MemoryNetwork } from '#test/fakes/transport.ts';
import { fastConnections } from '#test/fixtures/fast-port.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

const [A, B] = [nodeId('peer-a'), nodeId('peer-b')];
const SECRET = 'the content of a packet';
const never = new AbortController().signal;
const until = (condition: () => boolean) => vi.waitUntil(condition, { timeout: 30_000, interval: 2 });

beforeEach(() => useLongTimeouts());

afterEach(() => void vi.useRealTimers());

/** A sends to B. B listens on 127.0.0.1, A reaches it through a relay on 127.0.0.2, and B reaches A if `isReversed`. */
async function pair({ isOpen = true, isReversed = false } = {}) {
  const network = new MemoryNetwork();
  const port = await freePort();
  const seen = { ids: [] as number[], broken: [] as string[], relayed: '', streamed: 0, isCut: false, logged: 0 };
  const relay = createServer((near) => {
    const far = connect(port, '127.0.0.1');
    near.on('data', (bytes) => {
      seen.relayed += bytes.toString('latin1');
    });
    pipeline(near, far, () => near.destroy());
    far.on('data', (bytes) => seen.isCut || near.write(bytes));
  });
  if (isOpen) await once(relay.listen(port, '127.0.0.2'), 'listening');
  onTestFinished(() => void relay.close());
  const start = async (self: typeof A) => {
    const transport = createMemoryTransport({ self, network });
    const log = { ...SILENT_LOG, info: () => void seen.logged++ };
    const { request, openStream, connected } = transport;
    const fast = fastConnections(
      {
        request: request.bind(transport),
        openStream: openStream.bind(transport),
        connected: connected.bind(transport),
        hostOf: () => (self === A || !isReversed ? '127.0.0.2' : '127.0.0.1'),
      },
      { listen: { host: '127.0.0.1', port: self === B ? port - 1 : 0 } },
    );
    const streams = new PeerStreams(
      { transport, log, fast },
      {
        onMessage: (_from, message, body) =>
          message.kind === 'result' && `${body}` === SECRET.repeat(1000) && seen.ids.push(message.id),
        onBroken: (peer) => seen.broken.push(peer),
      },
    );
    const recorder = new Recorder();
    recorder.stream = (from, _method, _payload, stream, signal) => {
      const source = (async function* () {
        for await (const bytes of stream.source) {
          seen.streamed += bytes.length;
          yield bytes;
        }
      })();
      return streams.serve(from, { ...stream, source }, signal);
    };
    recorder.onRequest = async (from, method, payload, signal) =>
      (await fast.onRequest(method, payload, signal, from)) as Uint8Array;
    await transport.start(recorder, never);
    transport.setPeers([A, B].map((id) => ({ id, addresses: [] })));
    onTestFinished(() => {
      streams.close();
      fast.stop();
      return transport.stop();
    });
    return { transport, streams, recorder };
  };
  const [a, b] = [await start(A), await start(B)];
  let sent = 0;
  const send = () =>
    a.streams.send(B, { kind: 'result', id: sent++, type: '', spans: [] }, Buffer.from(SECRET.repeat(1000)));
  /** Every message must arrive, in order. */
  const sendUntil = async (condition: () => boolean): Promise<void> => {
    await until(() => send() && condition());
    await until(() => seen.ids.length === sent);
    expect(seen.ids).toEqual([...seen.ids.keys()]);
  };
  return { a, b, seen, send, sendUntil, isDirect: () => seen.relayed.length > 100_000 };
}

test('continues in order on an encrypted direct connection, which ends when the member is removed', async () => {
  const { b, seen, sendUntil, isDirect } = await pair();
  await sendUntil(isDirect);
  expect(seen.relayed).not.toContain(SECRET);
  expect(seen.broken).toEqual([]);
  b.transport.setPeers([]);
  await until(() => seen.broken.includes(A) && seen.broken.includes(B));
});

test('continues on a connection that the receiver dials', async () => {
  const { seen, sendUntil } = await pair({ isOpen: false, isReversed: true });
  await sendUntil(() => seen.ids.length * SECRET.length * 1000 > seen.streamed + 100_000);
  expect([seen.broken, seen.logged]).toEqual([[], 0]);
});

test('stays on the stream if the port is closed', async () => {
  const { seen, sendUntil } = await pair({ isOpen: false });
  await sendUntil(() => seen.logged > 0);
  expect(seen.broken).toEqual([]);
});

test('reports a direct connection that goes silent, and returns to the stream', async () => {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
  const { seen, send, sendUntil, isDirect } = await pair();
  await sendUntil(isDirect);
  seen.isCut = true;
  vi.advanceTimersByTime(5000);
  expect(seen.broken).toContain(B);
  expect(seen.logged).toBe(1);
  const count = seen.ids.length;
  send();
  await until(() => seen.ids.length > count);
});

test('sends over the stream to a peer that makes no offer', async () => {
  const { b, send } = await pair();
  const headers: unknown[] = [];
  b.recorder.stream = async (_from, _method, _payload, stream) => {
    for await (const { header } of readFrames(stream.source)) headers.push(header);
  };
  send();
  await until(() => headers.length > 0);
  expect(headers).toEqual([{ kind: 'result', id: 0, type: '', spans: [] }]);
});

test('an offer admits one connection with its key, until it is withdrawn', async () => {
  const fast = fastConnections(createMemoryTransport({ self: A, network: new MemoryNetwork() }));
  const listener = new DirectListener(fast);
  const [first, second] = [new AbortController(), new AbortController()];
  onTestFinished(() => fast.stop());
  const [made, withdrawn] = [await listener.offer(first.signal), await listener.offer(second.signal)];
  if (!made || !withdrawn) throw new Error('no offer');
  second.abort();
  const dial = (offer: typeof made.offer) =>
    connectDirect({ host: '127.0.0.1', port: offer.port }, offer, never, () => {});
  await expect(dial(withdrawn.offer)).rejects.toThrow();
  await expect(dial({ ...made.offer, key: withdrawn.offer.key })).rejects.toThrow();
  const socket = await dial(made.offer);
  await made.socket;
  await expect(dial(made.offer)).rejects.toThrow();
  first.abort();
  await new Promise((resolve) => socket.once('close', resolve));
});

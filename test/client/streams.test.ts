import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { Readable } from 'node:stream';
import { expect, it, onTestFinished } from 'vitest';
import { TaskOrgClient } from '#entry/index.ts';
import { encodeFrame, FRAME } from '#services/remote/stream-frames.ts';

async function clientOf(peer: RequestListener) {
  const server = createServer((request, response) =>
    request.url === '/v1/version' ? response.end('{}') : peer(request, response),
  );
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close().closeAllConnections());
  return new TaskOrgClient({ hosts: [`http://127.0.0.1:${(server.address() as AddressInfo).port}`] });
}

const line = encodeFrame(FRAME.stdout, 'line\n');

it('gives no exit code when the answer ends before the command', async () => {
  const { tasks } = await clientOf((_, response) => response.end(line));
  await expect(tasks.exec('web', ['true'])).rejects.toMatchObject({ code: 'unreachable' });
});

it('reports a connection that breaks midway as unreachable', async () => {
  const { tasks } = await clientOf((_, response) => response.write(line, () => response.destroy()));
  await expect(tasks.exec('web', ['true'])).rejects.toMatchObject({ code: 'unreachable' });
  await expect(Readable.from(tasks.logs('web')).toArray()).rejects.toMatchObject({ code: 'unreachable' });
});

it("rejects with the error of the caller's input", async () => {
  const { tasks } = await clientOf(() => {});
  async function* stdin() {
    yield 'first';
    throw new Error('no more input');
  }
  await expect(tasks.exec('web', ['cat'], { stdin: stdin() })).rejects.toThrow('no more input');
});

it.each(['before', 'after'])('closes a followed log that is aborted %s its first line', async (when) => {
  const abort = new AbortController();
  const closed = Promise.withResolvers();
  const { tasks } = await clientOf((_, response) => {
    response.on('close', closed.resolve);
    if (when === 'before') abort.abort(new Error('enough'));
    else response.write(line);
  });
  const follow = async () => {
    for await (const _ of tasks.logs('web', { follow: true, signal: abort.signal })) abort.abort(new Error('enough'));
  };
  await expect(follow()).rejects.toThrow('enough');
  await closed.promise;
});

it('keeps waiting for a job while the peer restarts', async () => {
  const states = ['queued', 'gone', 'running', 'succeeded'];
  const { jobs } = await clientOf((_, response) => {
    const state = states.shift();
    if (state === 'gone') response.destroy();
    else response.end(JSON.stringify({ name: 'a', state, reason: '', finishedAt: state === 'succeeded' ? 1 : null }));
  });
  const progress: string[] = [];
  expect(await jobs.wait('a', { onProgress: (text) => progress.push(text) })).toMatchObject({ state: 'succeeded' });
  expect(progress).toEqual(['a: running']);
});

it('does not wait for ever for a task that does not exist', async () => {
  const { tasks } = await clientOf(({ url }, response) => {
    if (url?.includes('submissions')) response.end('{"verdict":"unknown"}');
    else response.writeHead(404).end('{"error":{"code":"not_found","message":"no task typo"}}');
  });
  await expect(tasks.wait('typo')).rejects.toThrow('no task typo');
});

it('waits for the last replica of a task when another has failed', async () => {
  const second = ['running', 'finished'];
  const { tasks } = await clientOf((_, response) => {
    const slots = [{ state: 'failed', exitCode: 1 }, { state: second.shift() }];
    response.end(JSON.stringify({ id: 'a', state: 'failed', slots }));
  });
  expect((await tasks.wait('a'))?.slots[1]?.state).toBe('finished');
});

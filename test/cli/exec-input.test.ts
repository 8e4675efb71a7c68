import { PassThrough } from 'node:stream';
import { setImmediate as turn } from 'node:timers/promises';
import { expect, it, onTestFinished, vi } from 'vitest';
import { encodeFrame, FRAME } from '#services/remote/stream-frames.ts';
import { execInTask } from '#terminal/exec.ts';

it('exec reads its input only as fast as the peer takes it, and sends all of it', async () => {
  const stdin = new PassThrough();
  const spy = vi.spyOn(process, 'stdin', 'get').mockReturnValue(stdin as never);
  for (let i = 0; i < 200; i++) stdin.write(Buffer.alloc(65_536));
  stdin.end();
  const stream = async (_method: string, _path: string, _headers: object, input: AsyncIterable<Uint8Array>) => {
    let bytes = 0;
    for await (const frame of input) {
      if (bytes === 0) for (let i = 0; i < 20; i++) await turn();
      if (bytes === 0) expect(stdin.writableLength + stdin.readableLength).toBeGreaterThan(100 * 65_536);
      bytes += frame.length;
    }
    throw new Error(`sent ${Math.floor(bytes / 65_536)}`);
  };
  const flags = { interactive: true, env: [], envFile: [], slot: 0 };
  await expect(execInTask({ stream } as never, 'db', ['psql'], flags)).rejects.toThrow('sent 200');
  spy.mockRestore();
});

it('exec says once for each freeze of its own replica why it waits, and asks only while the command is silent', async () => {
  vi.useFakeTimers();
  const spies = [
    vi.spyOn(process, 'stdin', 'get').mockReturnValue(new PassThrough() as never),
    vi.spyOn(process.stdout, 'write').mockReturnValue(true),
    vi.spyOn(process.stderr, 'write').mockReturnValue(true),
  ];
  onTestFinished(() => {
    vi.useRealTimers();
    for (const spy of spies) spy.mockRestore();
  });
  const [response, notes] = [new PassThrough({ objectMode: true }), spies[2]];
  let frozenSlot = 0;
  const slotView = (slot: number) => ({ slot, error: '', ...(slot === frozenSlot && { cause: { kind: 'frozen' } }) });
  const get = vi.fn(async () => ({ name: 'db', slots: [0, 1].map(slotView) }));
  const client = { get, stream: async () => response };
  const done = execInTask(client as never, 'db', ['psql'], { env: [], envFile: [], slot: 1 });

  for (let i = 0; i < 5; i++) {
    response.write(encodeFrame(FRAME.stdout, 'a row'));
    await vi.advanceTimersByTimeAsync(1000);
  }
  expect(get).not.toHaveBeenCalled();
  for (const [slot, count] of [
    [0, 0],
    [1, 1],
    [0, 1],
    [1, 2],
  ] as const) {
    frozenSlot = slot;
    await vi.advanceTimersByTimeAsync(10_000);
    expect(notes).toHaveBeenCalledTimes(count);
  }
  expect(notes).toHaveBeenLastCalledWith(expect.stringMatching(/^db is frozen, .*task-org why db\n$/));
  response.write(encodeFrame(FRAME.exit, '{"exitCode":0}'));
  await done;
  expect(vi.getTimerCount()).toBe(0);
});

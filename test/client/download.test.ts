import { once } from 'node:events';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pack } from 'tar-stream';
import { expect, it, onTestFinished } from 'vitest';
import { TaskOrgClient } from '#entry/index.ts';

it('leaves nothing of a download that is aborted', async () => {
  const server = createServer(({ url }, response) => {
    if (url === '/v1/version') return void response.end('{}');
    const tar = pack();
    tar.on('data', (bytes) => response.write(bytes));
    tar.entry({ name: 'large', size: 1e6 }).write(Buffer.alloc(1000));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const dir = mkdtempSync(join(tmpdir(), 'task-org-download-'));
  onTestFinished(() => {
    server.close().closeAllConnections();
    rmSync(dir, { recursive: true });
  });
  const { jobs } = new TaskOrgClient({ hosts: [`http://127.0.0.1:${(server.address() as AddressInfo).port}`] });
  const abort = new AbortController();
  const download = jobs.download('job', dir, { signal: abort.signal });
  await expect.poll(() => readdirSync(dir, { recursive: true }).length).toBeGreaterThan(1);
  abort.abort();
  await expect(download).rejects.toThrow();
  expect(readdirSync(dir)).toEqual([]);
});

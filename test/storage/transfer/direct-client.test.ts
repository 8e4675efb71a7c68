import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createServer, getCACertificates, setDefaultCACertificates } from 'node:tls';
import { expect, it, onTestFinished } from 'vitest';
import { chunkIdOf } from '#model/chunk-id.ts';
import { DirectClient } from '#storage/transfer/direct-client.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { never } from '#test/fixtures/trees.ts';

it.skipIf(lacks('program:openssl'))(
  'asks nothing of a server that has a trusted certificate instead of the key',
  async () => {
    const dir = mkdtempSync(join(tmpdir(), 'direct-client-'));
    const trusted = getCACertificates();
    const files = ['-keyout', join(dir, 'key'), '-out', join(dir, 'cert')];
    const keyType = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256'];
    execFileSync('openssl', ['req', '-x509', '-nodes', '-subj', '/CN=test', ...keyType, ...files], { stdio: 'ignore' });
    const [key, cert] = [readFileSync(join(dir, 'key')), readFileSync(join(dir, 'cert'))];
    let wasAsked = false;
    const server = createServer({ key, cert }, (socket) =>
      socket
        .on('error', () => {})
        .on('data', () => {
          wasAsked = true;
          socket.destroy();
        }),
    );
    onTestFinished(() => {
      server.close();
      setDefaultCACertificates(trusted);
      rmSync(dir, { recursive: true });
    });
    setDefaultCACertificates([cert]);
    await once(server.listen(0, '127.0.0.1'), 'listening');

    const offer = { port: (server.address() as AddressInfo).port, identity: 'one', key: new Uint8Array(32) };
    const fetching = new DirectClient().fetch(
      { host: '127.0.0.1', port: offer.port },
      offer,
      [chunkIdOf(new Uint8Array(32))],
      () => {},
      never,
    );
    await expect(fetching).rejects.toMatchObject({ code: 'unreachable' });
    expect(wasAsked).toBe(false);
  },
);

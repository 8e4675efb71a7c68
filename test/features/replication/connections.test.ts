import { once } from 'node:events';
import { connect, createServer, type AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { describe, expect, test } from 'vitest';
import { dataSetOf } from '../../../src/model/backups.ts';
import { lacks } from '../../fixtures/prerequisites.ts';

describe.skipIf(lacks('linux'))('the connection to a copy', () => {
  const grant = { set: dataSetOf('db', 0), id: 'a'.repeat(32), term: 1 };
  const listen = { host: '127.0.0.1', port: 0 };
  const never = new AbortController().signal;
  const load = () => import('../../../src/features/replication/server/connections.ts');

  test('needs the key of that volume and its current term', async () => {
    const { dial, ReplicaListener } = await load();
    const listener = new ReplicaListener(({ term }, socket) => socket.end(`term ${term}`));
    const first = { host: listen.host, ...(await listener.grant(grant, listen)) };
    expect(await text(await dial(first, grant.id, never))).toBe('term 1');
    await expect(dial({ ...first, key: '0'.repeat(64) }, grant.id, never)).rejects.toThrow('cannot connect');
    await expect(dial(first, 'b'.repeat(32), never)).rejects.toThrow('cannot connect');
    const second = { host: listen.host, ...(await listener.grant({ ...grant, term: 2 }, listen)) };
    await expect(dial(first, grant.id, never)).rejects.toThrow('cannot connect');
    expect(await text(await dial(second, grant.id, never))).toBe('term 2');
  });

  test('is encrypted', async () => {
    const { dial, ReplicaListener } = await load();
    const offer = await new ReplicaListener((_, socket) => socket.pipe(socket)).grant(grant, listen);
    let seen = '';
    const relay = createServer((client) => {
      client.on('data', (bytes) => (seen += bytes.toString('latin1')));
      client.pipe(connect(offer.port, listen.host)).pipe(client);
    });
    await once(relay.listen(listen), 'listening');
    const socket = await dial({ ...offer, ...listen, port: (relay.address() as AddressInfo).port }, grant.id, never);
    socket.write('an order');
    expect(String(await once(socket, 'data'))).toBe('an order');
    expect([seen.includes(grant.id), seen.includes('an order')]).toEqual([true, false]);
    socket.destroy();
    relay.close();
  });
});

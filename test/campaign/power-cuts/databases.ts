import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { buildImage, type TarEntry } from '../../../src/chaos/scenario/hosts/image.ts';
import { requireTool } from '../../../src/chaos/scenario/hosts/requirements.ts';
import { POSTGRES_IMAGE, postgresProgram } from '../../fixtures/postgres-image.ts';
import type { Session } from './session.ts';
import { filler, IDLE_CONTAINER, type Workload } from './workload.ts';

const SQLITE_IMAGE = 'taskorg/sqlite:1';
const CELLS = 200;
const TABLE = `create table if not exists kv (k text primary key, v text not null);
create index if not exists kv_v on kv (v);`;

/** A transaction inserts a row, updates one, and may delete one. */
const write: Workload['write'] = (n, _, rng) => {
  const value = `${n}-${filler(String(n), 64)}`;
  const changes = new Map<string, string | null>([
    [`row-${n}`, value],
    [`cell-${rng.int(1, CELLS)}`, value],
  ]);
  if (n % 3 === 0) changes.set(`row-${rng.int(1, n - 1)}`, null);
  const statements = [...changes].map(([k, v]) =>
    v === null
      ? `delete from kv where k = '${k}';`
      : `insert into kv values ('${k}', '${v}') on conflict (k) do update set v = excluded.v;`,
  );
  return { commands: `begin; ${statements.join(' ')} commit;`, changes };
};

async function rows(session: Session): Promise<Map<string, string>> {
  return new Map((await session.ask('select k, v from kv;')).map((line) => line.split('|') as [string, string]));
}

/** Reads every page of every table and B-tree, catalogs too, which also verifies the page checksums. */
const AMCHECK = `select c.relname, h.msg from pg_class c, verify_heapam(c.oid) h where c.relkind in ('r', 't');
select bt_index_check(c.oid, true) from pg_class c join pg_am a on a.oid = c.relam where a.amname = 'btree';`;

export const POSTGRES: Workload = {
  document: { image: POSTGRES_IMAGE },
  client: {
    command: [postgresProgram('psql'), '-XAtq', '--host=127.0.0.1', '--set=ON_ERROR_STOP=1'],
    print: '\\echo',
  },
  guarantee: 'transactions',
  setUp: `set client_min_messages = error; create extension if not exists amcheck; ${TABLE}`,
  write,
  read: async (session) => ({
    damage: (await session.ask(AMCHECK)).filter((line) => line !== ''),
    data: await rows(session),
  }),
};

/** With these settings SQLite flushes only at checkpoints: a power cut takes the last commits and leaves it consistent. */
export const SQLITE: Workload = {
  document: { image: SQLITE_IMAGE, ...IDLE_CONTAINER },
  client: { command: ['sqlite3', '-batch', '-bail', '/data/db'], print: '.print' },
  guarantee: 'transactions',
  setUp: `pragma journal_mode = wal; pragma synchronous = normal; pragma wal_autocheckpoint = 200; ${TABLE}`,
  write,
  read: async (session) => ({
    damage: (await session.ask('pragma integrity_check;')).filter((line) => line !== 'ok'),
    data: await rows(session),
  }),
};

/** An image of this machine's sqlite3. */
export function sqliteImage(): Buffer {
  const program = requireTool('sqlite3', 'sqlite3');
  const libraries = execFileSync('ldd', [program], { encoding: 'utf8' }).match(/\/\S+(?= \(0x)/g) ?? [];
  const file = (path: string, from: string): TarEntry => ({
    kind: 'file',
    path,
    mode: 0o755,
    data: readFileSync(from),
  });
  const files = [
    file('bin/sqlite3', program),
    file('bin/sleep', requireTool('busybox', 'busybox-static')),
    ...libraries.map((path) => file(path.slice(1), path)),
  ];
  return buildImage(SQLITE_IMAGE, files, ['sqlite3']);
}

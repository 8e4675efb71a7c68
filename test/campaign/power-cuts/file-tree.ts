import { createHash } from 'node:crypto';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import type { Data } from './oracle.ts';
import { filler, IDLE_CONTAINER, type Workload } from './workload.ts';

// A tree of files that nobody flushes. File `f7` has the key `f7`, whose value is its path, and a key `f7#N` for the digest of
// each block. The path is DIRECTORY/f7.W, where W is the write that gave it this name.

const BLOCK_BYTES = 1024;
const TAR_BLOCK_BYTES = 512;
/** The first write makes these files, and nothing changes them or their directory afterwards. Sizes in blocks. */
const OLD_FILES = [0, 1, 1, 2, 3, 5, 8, 13, 21, 34, 55, 400];
const DIRECTORIES = ['a', 'b', 'b/deep'];
const MIN_FILES = 10;
const MAX_FILES = 80;

/** A short last block counts as filled with zeros, as it is once something is written behind it. */
function digest(block: Buffer | string): string {
  const padded = Buffer.concat([Buffer.from(block)], BLOCK_BYTES);
  return createHash('sha256').update(padded).digest('hex').slice(0, 16);
}

function blockCount(data: Data, id: string): number {
  let count = 0;
  while (data.has(`${id}#${count}`)) count++;
  return count;
}

const write: Workload['write'] = (n, data, rng) => {
  const changes = new Map<string, string | null>();
  const commands: string[] = [];
  const writeBlocks = (id: string, path: string, first: number, count: number): void => {
    const blocks = Array.from({ length: count }, (_, i) => filler(`${id} ${first + i} ${n}`, BLOCK_BYTES));
    for (const [i, block] of blocks.entries()) changes.set(`${id}#${first + i}`, digest(block));
    if (!data.has(id)) changes.set(id, path);
    const dd = `dd of=${path} bs=${BLOCK_BYTES} seek=${first} iflag=fullblock conv=notrunc status=none`;
    commands.push(`printf %s '${blocks.join('')}' | ${dd}`);
  };
  const newPath = (id: string): string => `${rng.pick(DIRECTORIES)}/${id}.${n}`;
  const files = [...data].filter(([key]) => /^f\d+$/.test(key));
  const [id, path] = rng.pick(files) ?? ['', ''];
  const action = files.length < MIN_FILES ? 'create' : rng.pick(['create', 'append', 'edit', 'rename', 'delete']);
  const blocks = blockCount(data, id);

  if (n === 1) {
    for (const [i, size] of OLD_FILES.entries()) writeBlocks(`old${i}`, `old/old${i}.1`, 0, size);
  } else if (action === 'create' && files.length < MAX_FILES) {
    writeBlocks(`f${n}`, newPath(`f${n}`), 0, rng.next() < 0.1 ? 150 : rng.int(1, 8));
  } else if (action === 'rename') {
    changes.set(id, newPath(id));
    commands.push(`mv ${path} ${changes.get(id)}`);
  } else if (action === 'delete') {
    changes.set(id, null);
    for (let i = 0; i < blocks; i++) changes.set(`${id}#${i}`, null);
    commands.push(`rm ${path}`);
  } else if (action === 'edit' && blocks > 0) writeBlocks(id, path, rng.int(0, blocks - 1), 1);
  else writeBlocks(id, path, blocks, rng.int(1, 4));
  return { commands: commands.join('\n'), changes };
};

function dataOf(tar: Buffer): Data {
  const data = new Map<string, string>();
  for (let at = 0; at < tar.length && tar[at] !== 0;) {
    const field = (offset: number, length: number): string =>
      tar.toString('latin1', at + offset, at + offset + length).split('\0')[0] ?? '';
    const [path, size, type] = [field(0, 100).replace(/^\.\//, ''), Number.parseInt(field(124, 12), 8), field(156, 1)];
    const content = tar.subarray(at + TAR_BLOCK_BYTES, at + TAR_BLOCK_BYTES + size);
    at += TAR_BLOCK_BYTES * (1 + Math.ceil(size / TAR_BLOCK_BYTES));
    if (type === '5') continue; // a directory
    const id = /(\w+)\.\d+$/.exec(path)?.[1] ?? path;
    data.set(id, data.has(id) ? `${data.get(id)} and ${path}` : path);
    for (let i = 0; i * BLOCK_BYTES < size; i++)
      data.set(`${id}#${i}`, digest(content.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES)));
  }
  return data;
}

export const FILE_TREE: Workload = {
  document: { image: BUSYBOX_IMAGE, ...IDLE_CONTAINER },
  client: { command: ['sh', '-e', '-o', 'pipefail'], print: (line) => `echo ${line}` },
  guarantee: 'unsynced',
  setUp: `cd /data; mkdir -p old ${DIRECTORIES.join(' ')}`,
  write,
  read: async (session) => ({
    data: dataOf(Buffer.from((await session.ask('tar -c . | base64')).join(''), 'base64')),
    damage: [],
  }),
};

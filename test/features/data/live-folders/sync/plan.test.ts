import { describe, expect, test } from 'vitest';
import { afterReplacement, databasesOf, firstBase } from '#features/data/live-folders/sync/base.ts';
import {
  type Entry,
  otherSide,
  type Pair,
  parentOf,
  SIDES,
  type Side,
} from '#features/data/live-folders/sync/entries.ts';
import { type Action, plan, type Rules } from '#features/data/live-folders/sync/plan.ts';
import { createRng, type Rng } from '#model/random.ts';

let stamps = 0;
const entry = (kind: Entry['kind'], content = '', more: Partial<Entry> = {}): Entry => ({
  kind,
  content,
  stamp: String(++stamps),
  sizeBytes: content.length,
  mode: 0o755,
  uid: 0,
  gid: 0,
  mtimeMs: 0,
  ctimeMs: 0,
  ...more,
});
const treeOf = (files: Record<string, Entry>) => new Map([['', entry('directory')], ...Object.entries(files)]);
const RULES: Rules = {
  frozen: new Set(),
  bound: new Set(['']),
  holdsDeletions: false,
  isProtected: () => false,
  prefersVolume: () => false,
};
const isAt = (top: string) => (path: string) => `${path}/`.startsWith(`${top}/`);

/** Two trees in memory. It fails an action that a file system would refuse. */
class Model {
  readonly trees = { host: treeOf({}), volume: treeOf({}) };
  readonly base = new Map<string, Pair>();
  readonly aside = new Set<string>();

  edit(rng: Rng, side: Side): void {
    const tree = this.trees[side];
    const parent = rng.pick([...tree].filter(([, { kind }]) => kind === 'directory'))?.[0];
    const path = `${parent}/${rng.pick(['a', 'b', 'c'])}`.replace(/^\//, '');
    const before = tree.get(path);
    const kind = rng.pick(['file', 'file', 'file', 'directory', 'link', 'remove', 'chmod'] as const) ?? 'file';
    if (kind === 'chmod') {
      if (before) tree.set(path, { ...before, mode: rng.int(0, 0o777) });
      return;
    }
    for (const one of [...tree.keys()].filter(isAt(path))) tree.delete(one);
    if (kind !== 'remove') tree.set(path, entry(kind, kind === 'directory' ? '' : `${side} ${++stamps}`));
  }

  apply(action: Action): void {
    const { path } = action;
    if (action.type === 'record') {
      if (action.pair) this.base.set(path, action.pair);
      else this.base.delete(path);
    } else if (action.type === 'align') {
      const aligned = (side: Side): Entry => ({ ...(action.pair[side] as Entry), ...action[side] });
      for (const side of SIDES) this.trees[side].set(path, aligned(side));
      this.base.set(path, { host: aligned('host'), volume: aligned('volume'), writer: action.pair.writer });
    } else if (action.type === 'remove') {
      const tree = this.trees[action.side];
      const removed = [...tree].filter(([one]) => isAt(path)(one));
      if (!action.keepsAside) expect(removed).toHaveLength(1);
      for (const [one, { content }] of removed) {
        if (action.keepsAside) this.aside.add(content);
        tree.delete(one);
      }
      this.base.delete(path);
    } else {
      const source = this.trees[action.from].get(path) as Entry;
      const tree = this.trees[otherSide(action.from)];
      expect(tree.get(parentOf(path))?.kind).toBe('directory');
      expect(tree.get(path)).toBe(action.target);
      if (action.keepsAside) this.aside.add(action.target?.content ?? '');
      const written = entry(source.kind, source.content, action.attributes);
      tree.set(path, written);
      const sides = action.from === 'host' ? { host: source, volume: written } : { host: written, volume: source };
      this.base.set(path, { ...sides, writer: action.writer });
    }
  }

  plan(rules: Partial<Rules> = {}): Action[] {
    return plan(this.base, this.trees, { ...RULES, ...rules });
  }

  contents(side: Side): Record<string, string> {
    return Object.fromEntries([...this.trees[side]].map(([path, { kind, content }]) => [path, `${kind} ${content}`]));
  }

  /** The contents that one side has written and the other has not got. */
  unsent(side: Side): string[] {
    const isUnsent = ([path, { content }]: [string, Entry]) =>
      content !== '' && content !== this.base.get(path)?.[side]?.content;
    return [...this.trees[side]].filter(isUnsent).map(([, { content }]) => content);
  }
}

describe('with random edits on both sides', () => {
  const SEEDS = Array.from({ length: 150 }, (_, seed) => seed);

  test('one pass makes the trees equal and loses no edit, also after passes that broke off', () => {
    for (const seed of SEEDS) {
      const rng = createRng(seed);
      const model = new Model();
      for (let round = 0; round < 8; round++) {
        for (let i = rng.int(0, 10); i > 0; i--) model.edit(rng, rng.pick(SIDES) ?? 'host');
        const ofOwner = model.unsent('host').filter((content) => content.startsWith('host'));
        const ofApplication = model.unsent('volume').filter((content) => content.startsWith('volume'));
        const broken = model.plan({ holdsDeletions: rng.next() < 0.3 });
        for (const action of broken.slice(0, rng.int(0, broken.length))) model.apply(action);
        for (const action of model.plan()) model.apply(action);
        const inVolume = [...model.trees.volume.values()].map(({ content }) => content);
        expect(model.contents('host'), `seed ${seed}`).toEqual(model.contents('volume'));
        expect(inVolume, `seed ${seed}`).toEqual(expect.arrayContaining(ofApplication));
        expect([...inVolume, ...model.aside], `seed ${seed}`).toEqual(expect.arrayContaining(ofOwner));
        expect(model.plan(), `seed ${seed}`).toEqual([]);
      }
    }
  });

  test.for(SIDES)('the edits of the %s alone cross exactly, without a conflict', (side) => {
    for (const seed of SEEDS) {
      const rng = createRng(seed);
      const model = new Model();
      for (let round = 0; round < 8; round++) {
        for (let i = rng.int(0, 10); i > 0; i--) model.edit(rng, side);
        const wanted = model.contents(side);
        for (const action of model.plan()) model.apply(action);
        expect(model.contents(otherSide(side)), `seed ${seed}`).toEqual(wanted);
        expect(model.aside.size, `seed ${seed}`).toBe(0);
      }
    }
  });

  test('a frozen path is never touched, and held deletions remove no directory of the volume', () => {
    for (const seed of SEEDS) {
      const rng = createRng(seed);
      const model = new Model();
      for (let i = 0; i < 20; i++) model.edit(rng, 'host');
      for (const action of model.plan()) model.apply(action);
      for (let i = 0; i < 10; i++) model.edit(rng, rng.pick(SIDES) ?? 'host');
      const directories = () => [...model.trees.volume].filter(([, { kind }]) => kind === 'directory');
      const frozen = () => SIDES.map((side) => [...model.trees[side]].filter(([path]) => isAt('a/b')(path)));
      const before = { directories: directories().map(([path]) => path), frozen: frozen() };
      for (const action of model.plan({ frozen: new Set(['a/b']), holdsDeletions: true })) model.apply(action);
      expect(frozen(), `seed ${seed}`).toEqual(before.frozen);
      expect(
        directories().map(([path]) => path),
        `seed ${seed}`,
      ).toEqual(expect.arrayContaining(before.directories));
    }
  });
});

const describeActions = (actions: readonly Action[]): string[] =>
  actions.flatMap((action) => {
    if (action.type === 'remove') return `remove ${action.path} on ${action.side}${action.keepsAside ? ', kept' : ''}`;
    return action.type === 'copy' ? `copy ${action.path} from ${action.from}${action.keepsAside ? ', kept' : ''}` : [];
  });

test('at the first pass the volume wins over what the cluster had copied, and later edits are delivered', () => {
  const old = { ctimeMs: 1, mtimeMs: 1 };
  const recent = { ctimeMs: 9, mtimeMs: 9 };
  const host = treeOf({
    stale: entry('file', 'a', old),
    consumed: entry('file', 'a', old),
    edited: entry('file', 'b', recent),
    both: entry('file', 'b', recent),
    moved: entry('directory', '', recent),
    'moved/file': entry('file', 'a', old),
  });
  const volume = treeOf({
    stale: entry('file', 'c', recent),
    edited: entry('file', 'a', old),
    both: entry('file', 'c', recent),
  });
  expect(describeActions(plan(firstBase({ host, volume }, 5), { host, volume }, RULES))).toEqual([
    'copy stale from volume',
    'remove consumed on host',
    'copy edited from host',
    'copy both from volume, kept',
    'copy moved from host',
    'copy moved/file from host',
  ]);
});

test.for([
  [
    false,
    ['copy rewritten from host', 'remove built on volume', 'remove initial on volume', 'copy upload from volume'],
  ],
  [
    true,
    [
      'copy rewritten from volume, kept',
      'remove built on volume',
      'copy initial from volume',
      'copy upload from volume',
    ],
  ],
] as const)(
  "a replaced directory never deletes the application's files (other project: %s)",
  ([isOtherProject, expected]) => {
    const writers = {
      '': 'unknown',
      built: 'host',
      initial: 'unknown',
      upload: 'volume',
      rewritten: 'volume',
    } as const;
    const volume = treeOf(
      Object.fromEntries(['built', 'initial', 'upload', 'rewritten'].map((name) => [name, entry('file', name)])),
    );
    const base = new Map(
      [...volume].map(([path, one]) => [path, { host: one, volume: one, writer: writers[path as ''] }]),
    );
    const host = treeOf({ rewritten: entry('file', 'from git') });
    expect(describeActions(plan(afterReplacement(base, host, isOtherProject), { host, volume }, RULES))).toEqual(
      expected,
    );
  },
);

test('databases are found by their files, also at the top of a folder', () => {
  const file = entry('file', 'a');
  expect(databasesOf(treeOf({ PG_VERSION: file }))).toEqual([['']]);
  expect(databasesOf(treeOf({ 'app.db': file })).flat()).toContain('app.db-wal');
  expect(databasesOf(treeOf({ 'Thumbs.db': file, 'notes.txt': file }))).toEqual([]);
});

import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import type { ClusterState, StatePut } from '#core/state/types.ts';
import { compareBackup, dataSetOf, partsOfDataSet } from '#model/backups.ts';
import { decodeCommand, encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { compareGeneration, type Generation, sameGeneration } from '#model/generation.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import {
  admit,
  assign,
  choose,
  close,
  commit,
  type Draft,
  desire,
  discard,
  end,
  HOUR,
  init,
  POLICY,
  peer,
  release,
  remove,
  START,
  submit,
  taken,
  update,
} from './fixtures.ts';
import { stateDigest } from './state-digest.ts';

// Any sequence of commands, sensible or not: what was written equals what is held, a restored peer equals one that was there
// all the time, the indexes equal a scan, generations strictly rise, and no removed id comes back.

const id = fc.constantFrom('t1', 't2', 't-2', 't1.a');
const node = fc.constantFrom('n1', 'n2', 'n3');
const slot = fc.integer({ min: 0, max: 3 });
const g = fc.integer({ min: 0, max: 4 });
const replicas = fc.integer({ min: 0, max: 4 });

/** What a master or a machine would say in the state as it is. */
type Apt = 'assign-next' | 'close' | 'release' | 'back-up' | 'back-up-late' | 'choose' | 'discard';
const apt = fc.constantFrom<Apt[]>('assign-next', 'close', 'release', 'back-up', 'back-up-late', 'choose', 'discard');

const draft: fc.Arbitrary<Draft | Apt> = fc.oneof(
  {
    weight: 4,
    arbitrary: fc
      .tuple(id, replicas, fc.constantFrom(undefined, 'shared'), fc.boolean())
      .map(([t, r, name, kept]) =>
        submit(t, { replicas: r, ...(name ? { name } : {}), ...(kept ? { backup: POLICY } : {}) }),
      ),
  },
  { weight: 8, arbitrary: fc.constant('assign-next' as const) },
  { weight: 16, arbitrary: apt },
  { weight: 2, arbitrary: fc.tuple(id, slot, g, node).map(([t, s, n, p]) => assign(t, s, n, p)) },
  { weight: 4, arbitrary: fc.tuple(id, slot, g).map(([t, s, n]) => close(t, s, n)) },
  { weight: 2, arbitrary: fc.tuple(id, slot, g).map(([t, s, n]) => release(t, s, n)) },
  { weight: 2, arbitrary: fc.tuple(id, slot, g).map(([t, s, n]) => end(t, s, n, n % 2 ? 'finished' : 'failed')) },
  {
    weight: 2,
    arbitrary: fc
      .tuple(id, replicas, fc.boolean())
      .map(([t, r, kept]) => update(t, { replicas: r, ...(kept ? { backup: POLICY } : {}) })),
  },
  {
    weight: 2,
    arbitrary: fc
      .tuple(id, fc.boolean(), fc.boolean())
      .map(([t, up, again]) => desire(t, up ? 'running' : 'stopped', again)),
  },
  { weight: 2, arbitrary: fc.tuple(id, fc.boolean()).map(([t, data]) => remove(t, data)) },
  { weight: 2, arbitrary: fc.tuple(node, fc.constantFrom(null, 'inv')).map(([p, inv]) => admit(p, inv)) },
  { weight: 1, arbitrary: node.map((p): Draft => ({ type: 'peer.remove', nodeId: nodeId(p) })) },
  {
    weight: 1,
    arbitrary: node.map((p): Draft => ({ type: 'peer.admit', peer: peer(p, { name: 'same' }), invitationId: null })),
  },
  {
    weight: 1,
    arbitrary: fc.constant<Draft>({
      type: 'invitation.add',
      invitation: { id: 'inv', key: 'k', expiresAt: wallMs(START + 10 * HOUR), usesLeft: 2 },
    }),
  },
  {
    weight: 1,
    arbitrary: id.map(
      (t): Draft => ({ type: 'task.refuse', id: taskId(t), reason: 'no', expiresAt: wallMs(START + HOUR) }),
    ),
  },
  {
    weight: 1,
    arbitrary: fc.constantFrom('', 'v').map((value): Draft => ({ type: 'setting.set', key: 'a/b', value })),
  },
);
/** Shrinking a failure stops after a while: a long counterexample is better than none. */
const BUDGET = { numRuns: 150, plugins: [fc.interruptAfterTimeLimit(20_000)] };
const steps = fc.array(fc.tuple(draft, fc.integer({ min: 0, max: 2 * HOUR })), { maxLength: 120, size: 'max' });

function aptDraft(state: ClusterState, step: Exclude<Apt, 'assign-next'>, at: number): Draft {
  const sets = [...state.dataSets.values()];
  const set = sets[at % Math.max(1, sets.length)];
  const { taskName, slot: number } = partsOfDataSet(set?.id ?? dataSetOf('t1', 0));
  const roots = [...(set?.backups ?? []), ...(set?.branches ?? [])].map((b) => b.root.replace('bafkrei', ''));
  const root = roots[at % Math.max(1, roots.length)] ?? 'none';
  if (step === 'choose') return choose(taskName, number, root);
  if (step === 'discard') return discard(taskName, number, at % 5 === 0 ? 'all' : [root]);
  const open = [...state.openSlots.values(), ...state.closedSlots.values()];
  const ref = open[at % Math.max(1, open.length)];
  const task = ref && state.tasks.get(ref.taskId);
  const record = ref && task?.slots[ref.slot];
  if (!ref || !task || !record) return admit('n2');
  const { generation } = record;
  if (step === 'close') return { type: 'slot.close', ...ref, generation, reason: 'r', evidence: [] };
  const last = state.dataSets.get(dataSetOf(task.spec.name, ref.slot))?.backups.at(-1);
  const sequence = last && sameGeneration(last.generation, generation) ? last.sequence + 1 : 1;
  const late = step === 'back-up-late';
  const backup = taken(at % 7 === 0 ? root : at, Math.max(0, generation.g - (late ? 1 : 0)), sequence, {
    parent: last && at % 4 !== 0 ? last.root : null,
    holders: [nodeId(`n${1 + (at % 3)}`)],
    source: at % 9 === 0 || !('node' in record.state) ? nodeId('n3') : record.state.node,
  });
  if (step === 'release')
    return { type: 'slot.release', ...ref, generation, reason: 'moved', ...(task.spec.backup ? { backup } : {}) };
  return commit(ref.taskId, ref.slot, backup, task.spec.name);
}

/** The command of a step in this state; assign-next is the one a master would propose. */
function commandOf(state: ClusterState, step: Draft | Apt, at: number): Command {
  const meta = { by: nodeId('n1'), at: wallMs(at) };
  if (typeof step !== 'string') return { ...meta, ...step } as Command;
  if (step !== 'assign-next') return { ...meta, ...aptDraft(state, step, at) } as Command;
  const ref = [...state.pendingSlots.values(), ...state.closedSlots.values()][0];
  const record = ref && state.tasks.get(ref.taskId)?.slots[ref.slot];
  const peers = [...state.peers.keys()];
  if (!ref || !record) return { ...meta, ...admit('n2') } as Command;
  const generation = nextGeneration(state, record);
  return {
    ...meta,
    type: 'slot.assign',
    ...ref,
    generation,
    node: peers[at % peers.length] ?? nodeId('n1'),
    reason: 'r',
    evidence: [],
  };
}

function scan(state: ClusterState): Record<string, string[]> {
  const found: Record<string, string[]> = { open: [], pending: [], closed: [] };
  for (const task of state.tasks.values()) {
    for (const s of task.slots) {
      const text = `${task.id}/${s.slot}`;
      if (s.state.kind === 'assigned') {
        found.open?.push(text);
        found[s.state.node] = [...(found[s.state.node] ?? []), text];
      } else if (task.desired === 'running' && (s.state.kind === 'pending' || s.state.kind === 'closed'))
        found[s.state.kind]?.push(text);
    }
  }
  for (const set of state.dataSets.values())
    for (const n of new Set([...set.backups, ...set.branches].flatMap((b) => b.holders)))
      found[`data ${n}`] = [...(found[`data ${n}`] ?? []), set.id];
  for (const list of Object.values(found)) list.sort();
  return found;
}

function indexed(state: ClusterState): Record<string, string[]> {
  const found: Record<string, string[]> = {
    open: [...state.openSlots.keys()].sort(),
    pending: [...state.pendingSlots.keys()].sort(),
    closed: [...state.closedSlots.keys()].sort(),
  };
  for (const [n, slots] of state.assignments) found[n] = [...slots.keys()].sort();
  for (const [n, sets] of state.dataSetsByHolder) found[`data ${n}`] = [...sets].sort();
  return found;
}

const pairs = (store: ReadonlyMap<string, unknown>): StatePut[] =>
  [...store].map(([key, value]) => ({ key, value })).sort((a, b) => (a.key < b.key ? -1 : 1));
/** Everything but the heap's inner order, which a total order makes irrelevant. */
const comparable = ({ forgetting, ...rest }: ClusterState): unknown => ({ ...rest, forgetting: forgetting.size });

it('what is written is what is held; restored peers are like the others', async () => {
  await fc.assert(
    fc.property(steps, fc.nat(60), (sequence, cut) => {
      const state = createState();
      let other: ClusterState | undefined;
      const store = new Map<string, unknown>();
      let at = START;
      let index = 0;
      for (const [step, pause] of [[init, 0] as const, ...sequence]) {
        at += pause;
        index += 1;
        const command = commandOf(state, step, at);
        const decoded = decodeCommand(encodeCommand(command));
        expect(decoded).toEqual({ ok: true, command });
        const applied = apply(state, logIndex(index), command);
        for (const put of applied.puts) put.value === null ? store.delete(put.key) : store.set(put.key, put.value);
        if (!applied.result.ok) expect([...applied.tasks, ...applied.dataSets]).toEqual([]);
        if (index === cut) other = restoreState(structuredClone(pairs(store)), logIndex(index));
        else if (other) expect(apply(other, logIndex(index), command)).toEqual(applied);
      }
      expect([...dumpState(state)]).toEqual(pairs(store));
      const restored = restoreState(pairs(store), logIndex(index));
      expect(comparable(restored)).toEqual(comparable(state));
      expect(stateDigest(restored)).toBe(stateDigest(state));
      if (other) expect(stateDigest(other)).toBe(stateDigest(state));
    }),
    BUDGET,
  );
});

it('generations strictly rise, slots are open once, indexes equal a scan, removed ids stay away', async () => {
  await fc.assert(
    fc.property(steps, (sequence) => {
      const state = createState();
      const highest = new Map<string, Generation>();
      const removed = new Set<string>();
      let at = START;
      let index = 0;
      for (const [step, pause] of [[init, 0] as const, ...sequence]) {
        at += pause;
        index += 1;
        const command = commandOf(state, step, at);
        const was =
          command.type === 'slot.assign' ? state.tasks.get(command.taskId)?.slots[command.slot]?.state.kind : undefined;
        const { result } = apply(state, logIndex(index), command);
        if (command.type === 'slot.assign' && result.ok) {
          const text = `${command.taskId}/${command.slot}`;
          const last = highest.get(text);
          if (last) expect(compareGeneration(command.generation, last)).toBeGreaterThan(0);
          expect(['pending', 'closed']).toContain(was);
          highest.set(text, command.generation);
        }
        if (command.type === 'task.remove' && result.ok) removed.add(command.taskId);
        for (const t of removed) expect(state.tasks.has(taskId(t))).toBe(false);
        expect(indexed(state)).toEqual(scan(state));
        expect(new Set(state.taskNames.values()).size).toBe(state.tasks.size);
        expect(new Set([...state.peers.values()].map((p) => p.name)).size).toBe(state.peers.size);
      }
    }),
    BUDGET,
  );
});

it('the newest backup never goes back, and every replica begins with it', async () => {
  let committed = 0;
  let branched = 0;
  await fc.assert(
    fc.property(steps, (sequence) => {
      const state = createState();
      let at = START;
      let index = 0;
      for (const [step, pause] of [[init, 0] as const, ...sequence]) {
        at += pause;
        index += 1;
        const command = commandOf(state, step, at);
        const before = new Map(state.dataSets);
        const { result } = apply(state, logIndex(index), command);
        for (const set of state.dataSets.values()) {
          const was = before.get(set.id);
          const { taskName, slot: number } = partsOfDataSet(set.id);
          const owner = state.tasks.get(state.taskNames.get(taskName) ?? taskId(''))?.slots[number];
          const newest = set.backups.at(-1);
          expect(set.backups.toSorted(compareBackup)).toEqual(set.backups);
          const roots = [...set.backups, ...set.branches].map((b) => b.root);
          expect(new Set(roots).size).toBe(roots.length);
          if (set === was) continue;
          const last = was?.backups.at(-1);
          // Whatever was the newest is behind the one that is, or beside it.
          if (last && newest !== last && command.type !== 'backup.drop') {
            const beside = set.branches.some((b) => b.root === last.root);
            const behind =
              newest && (newest.parent === last.root || sameGeneration(newest.generation, last.generation));
            expect(beside || behind || newest?.root === last.root).toBe(true);
          }
          const dropped = command.type === 'backup.drop' && owner === undefined;
          if (last && !dropped) expect(newest && compareBackup(newest, last)).toBeGreaterThanOrEqual(0);
          if (newest && owner) expect(compareGeneration(owner.generation, newest.generation)).toBeGreaterThanOrEqual(0);
          if (newest && newest !== last && command.type === 'backup.commit') committed += 1;
          if (set.branches.length > (was?.branches.length ?? 0)) branched += 1;
        }
        if (command.type !== 'slot.assign' || !result.ok) continue;
        const task = state.tasks.get(command.taskId);
        const assigned = task?.slots[command.slot]?.state;
        const newest = task?.spec.backup && state.dataSets.get(dataSetOf(task.spec.name, command.slot))?.backups.at(-1);
        expect(assigned?.kind === 'assigned' && assigned.base?.root).toBe(newest?.root);
      }
    }),
    BUDGET,
  );
  // The steps above do reach what is checked.
  expect(Math.min(committed, branched)).toBeGreaterThan(20);
});

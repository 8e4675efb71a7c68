import { expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { needsNoData } from '#core/state/short-lease.ts';
import { monoMs, wallMs } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { withDefaultExclusivity } from '#services/api/default-exclusive.ts';
import { makeWorld } from '#test/simulate/world/world.ts';

const world = makeWorld('workers', 3, { traced: false });
formCluster(world);
const view = world.leader()?.peer?.clusterView(monoMs(world.now), wallMs(0)) ?? expect.unreachable();

function specOf(fields: object) {
  const parsed = parseTaskDocument({ name: 'beat', image: 'app', ...fields });
  return parsed.ok ? parsed.spec : expect.unreachable(JSON.stringify(parsed.issues));
}

function policy(fields: object, { before = undefined as object | undefined, fencing = 3 } = {}) {
  const facts = new Map(
    [...view.facts].map(([id, one], i) => [id, { ...one, runtimes: ['docker' as const], canFence: i < fencing }]),
  );
  const spec = withDefaultExclusivity({ ...view, facts }, specOf(fields), fields, before && specOf(before));
  return `${spec.onPartition} ${spec.onNodeLoss}`;
}

test.each([
  [{}, 'stop'],
  [{ expose: ['8000'] }, 'stop'],
  [{ networks: ['host'] }, 'stop'],
  [{ replicas: 0 }, 'stop'],
  [{ onPartition: 'keep' }, 'keep'],
  [{ ports: ['8080:80'] }, 'keep'],
  [{ domains: ['shop.example.org:80'] }, 'keep'],
  [{ replicas: 2 }, 'keep'],
  [{ mode: 'global' }, 'keep'],
])('%j gets onPartition: %s', (fields, expected) => {
  expect(policy(fields)).toBe(`${expected} reschedule`);
});

test('a worker that is scaled up stays exclusive, and one that gets a port does not', () => {
  const before = { onPartition: 'stop' };
  expect(policy({ replicas: 3 }, { before })).toBe('stop reschedule');
  expect(policy({ ports: ['8080:80'] }, { before })).toBe('keep reschedule');
});

test('a worker waits for its machine where no machine could stop it in time', () => {
  expect(policy({}, { fencing: 1 })).toBe('stop reschedule');
  expect(policy({}, { fencing: 0 })).toBe('keep wait');
  expect(policy({ onNodeLoss: 'reschedule' }, { fencing: 0 })).toBe('keep reschedule');
});

test('an exclusive container has a short lease only if it has no data', () => {
  const isShort = (fields: object) =>
    needsNoData(view.state, { spec: specOf({ onPartition: 'stop', ...fields }) } as never);
  expect(isShort({})).toBe(true);
  expect(isShort({ volumes: ['data:/data'], backup: 'off' })).toBe(false);
  expect(isShort({ binds: [{ source: '/mnt/nas', target: '/nas', shared: true }] })).toBe(false);
  expect(isShort({ onPartition: 'keep' })).toBe(false);
});

import { expect, test } from 'vitest';
import { makeSpec } from '#test/simulate/campaign.ts';
import { DEFAULT_PEER_CONFIG, formCluster } from '#chaos/sim/setup.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import type { Peer } from '#core/peer/peer.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import {
  applyChainCommand,
  deleteSessionCommand,
  initSessionCommand,
  startSessionCommand,
  stopSessionCommand,
} from '#features/compute/chains/core/commands.ts';
import { sessionOf } from '#features/compute/chains/core/records.ts';
import { canPlaceChain, chainStatus } from '#features/compute/chains/core/status.ts';
import { viewSession } from '#features/compute/chains/core/views.ts';
import type { SessionRecord } from '#features/compute/chains/model.ts';
import { parseChainDocument } from '#features/compute/chains/document.ts';
import { whatIfPlanned } from '#features/monitoring/what-if/core.ts';
import { taskId, wallMs } from '#model/ids.ts';
import { withAgentDown } from '#test/fixtures/peer-config.ts';

// Five machines of 64 cores. Only the last can run the accurate variant. A handler whose command is `bad` keeps exiting.

function simulation(seed: string, config = DEFAULT_PEER_CONFIG) {
  const world = makeWorld(`chains-${seed}`, 5, { traced: false, config });
  formCluster(world);
  const wait = (ms: number) => world.run(world.now + ms);
  wait(12_000);
  const strong = world.machines.findLast((machine) => machine !== world.leader()) as Machine;
  const alive = () => world.machines.filter(({ powered }) => powered);
  const entry = () => alive().find((machine) => machine !== strong) as Machine;
  const peer = () => entry().peer as Peer;
  const clusterView = () => peer().clusterView(entry().now(), wallMs(world.wallNow()));
  const starts: string[] = [];
  world.observers.add({
    onReplicaRuns: (machine, replica) => {
      const [word = ''] = replica.spec.command;
      starts.push(word);
      if (word !== 'bad') return;
      const replicaId = formatReplicaId(replica);
      machine.after(1, () => {
        const running = machine.replicas.get(replicaId);
        if (running) machine.engine.replicaGone(running);
        machine.post({ type: 'runtime', event: { type: 'exited', replicaId, exitCode: 1, error: '' } });
      });
    },
  });
  const spec = (top: object = {}, detect: object = {}) => {
    const variants = {
      accurate: { command: 'accurate', accuracy: 0.9, time: '100ms', constraints: [`node.id==${strong.id}`] },
      fast: { command: 'fast', accuracy: 0.6, time: '20ms' },
    };
    const handlers = {
      decode: { command: 'decode', node: entry().id },
      detect: { after: 'decode', variants, ...detect },
    };
    const parsed = parseChainDocument({ name: 'cam', handlers, ...top });
    if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
    return parsed.spec;
  };
  /** Returns the reason of a refusal. */
  const propose = <T>({ name }: CommandDescriptor<T>, body: T): string => {
    let reason: string | undefined;
    world.propose(entry(), { type: 'feature', name, body }, (answer) => {
      reason = !answer.ok ? answer.message : answer.result.ok ? '' : answer.result.reason;
    });
    while (reason === undefined) wait(1);
    return reason;
  };
  const session = () => sessionOf(peer().state(), 'cam');
  const until = (holds: () => unknown) => {
    for (const end = world.now + 60_000; !holds(); wait(2)) expect(world.now).toBeLessThan(end);
  };
  return {
    ...{ world, wait, until, strong, peer, starts, spec, propose, session, clusterView },
    run: (...given: Parameters<typeof spec>) => propose(applyChainCommand, { spec: spec(...given), start: true }),
    status: () => chainStatus(clusterView(), 'cam'),
    running: () =>
      alive()
        .flatMap(({ replicas }) => [...replicas.values()].map(({ desired }) => desired.spec.command[0]))
        .sort(),
  };
}

test('falls back when the strong machine dies, and returns later each time it does', () => {
  const { run, wait, until, strong, running, starts, status } = simulation('flapping');
  run();
  wait(5000);
  expect(running()).toEqual(['accurate', 'decode']);
  const waits = [0, 1].map(() => {
    strong.powerOff();
    wait(4000);
    expect([running(), status().healthy]).toEqual([['decode', 'fast'], true]);
    strong.powerOn();
    let seconds = 0;
    for (; running().includes('fast') && seconds < 60; seconds += 0.1, wait(100)) expect(status().ready).toBe(true);
    until(() => running().join() === 'accurate,decode');
    return seconds;
  });
  expect(waits[0]).toBeGreaterThan(10);
  expect(waits[1]).toBeGreaterThan(20);
  expect(starts.filter((word) => word === 'decode')).toHaveLength(1);
});

test.each([1000, 20_000])('a handler whose agent is down is replaced after membership.agentDown of %i ms', (ms) => {
  const { run, wait, until, strong, session, world } = simulation('agent-down', withAgentDown(ms));
  run();
  wait(5000);
  const from = world.now;
  strong.killAgent(600_000);
  until(() => session()?.stages.every(({ node }) => node !== strong.id));
  expect(world.now - from).toBeGreaterThanOrEqual(ms);
  expect(world.now - from).toBeLessThan(ms + 2000);
});

test('a handler stays if its agent returns within membership.agentDown, even after the start timeout', () => {
  const { run, wait, strong, starts, status } = simulation('agent-back', withAgentDown(20_000));
  expect(run({ startTimeout: '3s' })).toBe('');
  wait(5000);
  strong.killAgent(10_000);
  wait(30_000);
  expect([starts.toSorted(), status().healthy]).toEqual([['accurate', 'decode'], true]);
});

test('nothing is planned onto a machine whose agent is down', () => {
  const { run, wait, strong, running } = simulation('agent-away', withAgentDown(20_000));
  strong.killAgent(600_000);
  wait(1000);
  run();
  wait(8000);
  expect(running()).toEqual(['decode', 'fast']);
});

test.each(['requested', 'planned', 'replaced', 'retiring'])('a new master continues once a plan is %s', (step) => {
  const { world, run, spec, propose, wait, until, session, running, status, peer } = simulation(step);
  // A plan that is on its way cannot be read yet, so the test could not tell whether it names the master.
  const constraints = step === 'requested' ? [`node.id!=${world.leader()?.id}`] : [];
  run({ handlers: { only: { command: 'old', constraints } } });
  if (step === 'planned') until(() => session()?.plan);
  if (step === 'replaced' || step === 'retiring') {
    until(() => status().healthy);
    propose(applyChainCommand, { spec: spec({ handlers: { only: { command: 'new' } } }), start: false });
    until(() => session()?.previous.length && session()?.stages[0]?.started === (step === 'retiring'));
  }
  const wasOnMaster = () => session()?.stages[0]?.node === master?.id;
  const master = world.leader();
  const losesHandler = session()?.state === 'starting' && wasOnMaster();
  master?.powerOff();
  wait(15_000);
  const expected = losesHandler ? [] : [step === 'replaced' || step === 'retiring' ? 'new' : 'old'];
  expect([session()?.state, running()]).toEqual([losesHandler ? 'failed' : 'running', expected]);
  expect(peer().state().tasks.size).toBe(expected.length);
});

test('a partial start rolls back, also under a new master', () => {
  const { world, run, wait, until, session, running, starts, peer } = simulation('partial');
  const [node] = world.machines.filter((machine) => machine !== world.leader()).map(({ id }) => id);
  run({ handlers: { good: { command: 'good', node }, bad: { after: 'good', command: 'bad', node } } });
  until(() => starts.includes('good'));
  world.leader()?.powerOff();
  wait(15_000);
  expect(session()).toMatchObject({ state: 'failed', message: expect.stringMatching(/handler bad .*did not start/) });
  expect(session()?.startFailure).toEqual({ handler: 'bad', variant: 'default' });
  expect([running(), peer().state().tasks.size]).toEqual([[], 0]);
});

test('an update that does not start leaves the old handler serving', () => {
  const { run, wait, until, status, running, starts } = simulation('update');
  run({ handlers: { only: { command: 'old' } } });
  until(() => status().healthy);
  run({ handlers: { only: { command: 'bad' } } });
  for (let i = 0; i < 40; i++, wait(500)) expect(status().ready).toBe(true);
  run({ handlers: { only: { command: 'old' } } });
  wait(5000);
  expect([running(), starts.filter((word) => word === 'old')]).toEqual([['old'], ['old']]);
});

test('a session names the variant that did not start, until its next plan has another reason', () => {
  const { run, until, status, session } = simulation('start-failure');
  run({ handlers: { only: { command: 'old' } } });
  until(() => status().healthy);
  run({ handlers: { only: { command: 'bad' } } });
  until(() => session()?.startFailure);
  expect(session()?.startFailure).toEqual({ handler: 'only', variant: 'default' });
  run({ handlers: { only: { command: 'new' } } });
  until(() => session()?.stages[0]?.started);
  expect(session()).not.toHaveProperty('startFailure');
});

test('after a failed update, the view names the variant that serves, and its accuracy', () => {
  const { run, wait, until, status, session, clusterView } = simulation('serving');
  const old = { command: 'old', accuracy: 0.5 };
  run({ handlers: { only: { variants: { old } } } });
  until(() => status().healthy);
  run({ handlers: { only: { variant: 'new', variants: { old, new: { command: 'bad', accuracy: 0.9 } } } } });
  wait(20_000);
  const { stages, accuracy, plan } = viewSession(clusterView(), session() as SessionRecord);
  expect(stages.filter(({ serving }) => serving)).toMatchObject([{ variant: 'old', retiring: true }]);
  expect([accuracy, plan?.accuracy]).toEqual([0.5, 0.9]);
});

test('what-if does not expect an update to start that is failing now', () => {
  const { world, run, wait, until, status, session, peer, clusterView } = simulation('doomed');
  const constraints = [`node.id!=${peer().self}`];
  run({ handlers: { only: { command: 'old', constraints } } });
  until(() => status().healthy);
  const serving = world.machines.find(({ id }) => id === session()?.stages[0]?.node) as Machine;
  run({ handlers: { only: { command: 'bad', constraints } } });
  until(() => session()?.message.includes('did not start'));
  const consensus = peer().consensus();
  const ofPeer = { self: peer().self, members: peer().members(), consensus, voters: consensus.membership.voters };
  const answers = () => {
    const work = whatIfPlanned({ ...clusterView(), ...ofPeer }, serving.id);
    for (;;) {
      const { done, value } = work.next();
      if (done) return value.outcomes?.map(({ state }) => state);
    }
  };
  for (let i = 0; i < 10; i++, wait(1300)) expect(answers()).toEqual(['down']);
  serving.powerOff();
  wait(20_000);
  expect(status().ready).toBe(false);
});

test('a handler does not count on the room that another task of the lost machine takes', () => {
  const { world, run, wait, strong, running, peer } = simulation('contention');
  const spare = world.machines.find((one) => one !== strong && one !== world.leader()) as Machine;
  const others = world.machines.filter((one) => one !== strong && one !== spare);
  const constraints = others.map(({ id }) => `node.id!=${id}`);
  spare.powerOff();
  wait(3000);
  const plain = { ...makeSpec('plain', false), constraints, reservations: { cpus: 30, memoryBytes: 0 } };
  world.submit(strong, plain, taskId('t-plain'));
  const variants = { large: { command: 'large', cpus: 30, constraints }, small: { command: 'small', accuracy: 0.5 } };
  run({ handlers: { only: { variants } } });
  wait(3000);
  spare.powerOn();
  wait(3000);
  const filler = { ...plain, name: 'filler', constraints: [`node.id==${spare.id}`] };
  world.submit(spare, filler, taskId('t-filler'));
  wait(15_000);
  expect([running(), peer().state().assignments.get(strong.id)?.size]).toEqual([['large', 'sim', 'sim'], 2]);
  strong.powerOff();
  wait(5000);
  expect(running()).toEqual(['sim', 'sim', 'small']);
});

test('a chain on a lesser variant is repaired at once, not at its next review', () => {
  const { world, run, wait, until, session } = simulation('review');
  const variants = { absent: { command: 'x', gpus: 1 }, fast: { command: 'fast', accuracy: 0.5 } };
  const constraints = [`node.id!=${world.leader()?.id}`, `node.id!=${world.machines[0]?.id}`];
  run({ handlers: { only: { variants, constraints } } });
  until(() => session()?.state === 'running');
  wait(100);
  const [from, lost] = [world.now, session()?.stages[0]?.node];
  world.machines.find(({ id }) => id === lost)?.powerOff();
  until(() => session()?.stages[0]?.node !== lost);
  expect(world.now - from).toBeLessThan(1500);
});

test('a session stops saying that a handler fits no machine once that machine is back', () => {
  const { run, until, strong, session, status } = simulation('pinned');
  run({ handlers: { only: { command: 'pinned', node: strong.id } } });
  until(() => session()?.state === 'running');
  strong.powerOff();
  until(() => session()?.message.includes('fits no machine'));
  strong.powerOn();
  until(() => status().ready && session()?.message === '');
});

test('a handler that fills its machine makes room for its successor', () => {
  const { run, wait, strong, running } = simulation('room');
  for (const command of ['old', 'new']) {
    run({ handlers: { only: { command, cpus: 40, node: strong.id } } });
    wait(6000);
    expect(running()).toEqual([command]);
  }
});

test('replicas follow the rate, and a bound that cannot be met is named', () => {
  const { run, wait, spec, clusterView, session, strong, status, running, propose } = simulation('bounds');
  const reason = (...given: Parameters<typeof spec>) => canPlaceChain(clusterView(), spec(...given));
  expect(reason({ latency: '10ms' })).toMatchObject({
    reason: expect.stringMatching(/bound of 10 ms.*detect takes 20 ms/),
  });
  expect(reason({ rate: 1000 })).toMatchObject({ reason: expect.stringMatching(/rate of 1000.*needs 25 replicas/) });
  expect(reason({}, { gpus: 1 })).toMatchObject({ reason: expect.stringMatching(/detect fits no machine.*1 GPU/) });
  run({ rate: 100, latency: '50ms' });
  wait(5000);
  expect(session()?.plan).toMatchObject({
    choices: [{ replicas: 1 }, { variant: 'fast', replicas: 3 }],
    explanation: expect.arrayContaining([expect.stringMatching(/accurate.*needs 13 replicas, but maxReplicas is 8/)]),
  });
  const variants = {
    quick: { command: 'quick', time: '20ms', constraints: [`node.id==${strong.id}`] },
    slow: { command: 'slow', time: '80ms' },
  };
  propose(applyChainCommand, { spec: spec({ latency: '50ms' }, { variants }), start: false });
  wait(6000);
  strong.powerOff();
  wait(5000);
  expect([running(), status()]).toMatchObject([['decode', 'slow'], { ready: true, healthy: false }]);
});

test('a plan too large for the controller waits for the worker thread, but not for ever', () => {
  const { run, until, session, status } = simulation('large');
  const variants = Object.fromEntries(
    [1, 2, 3].map((n) => [`v${n}`, { command: 'x', accuracy: 0.6 + n / 10, time: `${10 * n * n}ms` }]),
  );
  const handlers = Array.from({ length: 10 }, (_, i) => [`h${i}`, { variants, after: i > 0 ? [`h${i - 1}`] : [] }]);
  run({ latency: '400ms', handlers: Object.fromEntries(handlers) });
  until(() => session()?.needsSearch);
  expect(session()?.stages).toEqual([]);
  until(() => status().healthy);
  expect(session()?.plan?.latencyMs).toBeLessThanOrEqual(400);
});

test('lifecycle calls out of order are refused by name', () => {
  const { propose, spec, run } = simulation('lifecycle');
  const night = { chain: 'cam', session: 'night' };
  expect(propose(initSessionCommand, night)).toMatch(/no chain cam/);
  propose(applyChainCommand, { spec: spec(), start: false });
  expect(propose(stopSessionCommand, night)).toMatch(/no session night/);
  expect(propose(initSessionCommand, night)).toBe('');
  expect(propose(initSessionCommand, night)).toMatch(/night exists/);
  expect(propose(stopSessionCommand, night)).toMatch(/night is initialized/);
  expect(propose(startSessionCommand, night)).toBe('');
  expect(propose(startSessionCommand, night)).toMatch(/night is starting already/);
  expect(propose(deleteSessionCommand, { ...night, force: false })).toMatch(/stop it first/);
  expect(run({ handlers: { other: { command: 'x' } } })).toMatch(/cannot change while session night runs/);
  expect(propose(stopSessionCommand, night)).toBe('');
  expect(propose(deleteSessionCommand, { ...night, force: false })).toBe('');
});

import { describe, expect, test } from 'vitest';
import { makeSpec } from '#test/simulate/campaign.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { applyChainCommand } from '#features/compute/chains/core/commands.ts';
import { parseChainDocument } from '#features/compute/chains/document.ts';
import { instances } from '#features/compute/strategies/model/records.ts';
import { withAgentDown } from '#test/fixtures/peer-config.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { architecture, onNode, simulatedCluster } from '#test/features/compute/strategies/bed.ts';

const STRONG = architecture('strong', onNode(5));
const LIGHT = architecture('light');
const PAIR = { main: 'strong', replacements: ['light'] };
const QUICK = { watch: { backoff: '2s', drain: '1s', settle: '1s' } };

test('a power cut brings the replacement, and the main one returns before the replacement stops', () => {
  const bed = simulatedCluster('cut', [STRONG, LIGHT]);
  bed.serve(PAIR);
  bed.untilActive('web-strong');
  bed.node(5).powerOff();
  expect(bed.untilActive('web-light')).toBeLessThan(3000);
  expect(bed.strategy().history[1]?.evidence[0]).toContain('api ran on node5, which is dead, and fits nowhere');
  bed.wait(20_000);
  expect(bed.view()).toMatchObject({
    condition: 'replacement',
    members: [{ note: /^cannot run/ }, { note: 'active' }],
  });
  bed.node(5).powerOn();
  bed.untilActive('web-strong');
  expect(bed.running()).toEqual(['web-light-api', 'web-strong-api']);
  bed.wait(8000);
  expect([bed.tasks(), bed.running()]).toEqual([['web-strong-api'], ['web-strong-api']]);
  expect(bed.outcomes()).toEqual([
    'start switched web-strong',
    'needs-replacement switched web-light',
    'main-ready switched web-strong',
  ]);
});

test.each([1000, 20_000])('an agent that is down brings the replacement after membership.agentDown of %i ms', (ms) => {
  const bed = simulatedCluster('agent-down', [STRONG, LIGHT], withAgentDown(ms));
  bed.serve(PAIR);
  bed.untilActive('web-strong');
  bed.node(5).killAgent(600_000);
  const elapsedMs = bed.untilActive('web-light');
  expect(elapsedMs).toBeGreaterThanOrEqual(ms);
  expect(elapsedMs).toBeLessThan(ms + 3000);
  expect(bed.strategy().history[1]?.evidence[0]).toContain(`node5, which has had no agent for ${ms / 1000} s`);
});

test('nothing is deployed onto a machine whose agent is down', () => {
  const bed = simulatedCluster('agent-away', [STRONG, LIGHT], withAgentDown(20_000));
  bed.node(5).killAgent(600_000);
  bed.wait(3000);
  bed.serve(PAIR);
  bed.untilActive('web-light');
  expect(bed.running()).toEqual(['web-light-api']);
});

test('an architecture that the scheduler can move is not replaced', () => {
  const bed = simulatedCluster('move', [architecture('strong'), LIGHT]);
  bed.serve(PAIR);
  bed.untilActive('web-strong');
  bed.world.machines.find((machine) => machine.replicas.size > 0)?.powerOff();
  bed.wait(15_000);
  expect([bed.outcomes(), bed.running()]).toEqual([['start switched web-strong'], ['web-strong-api']]);
});

test('draining the only suitable machine switches before anything stops', () => {
  const bed = simulatedCluster('drain', [STRONG, LIGHT]);
  bed.serve(PAIR);
  bed.untilActive('web-strong');
  bed.world.propose(bed.node(1), { type: 'peer.update', nodeId: bed.node(5).id, patch: { availability: 'drain' } });
  bed.untilActive('web-light');
  expect(bed.running()).toEqual(['web-light-api', 'web-strong-api']);
  expect(bed.strategy().history[1]?.evidence[0]).toContain('node5 is being drained');
});

test('a start passes over a main architecture that lacks storage', () => {
  const bed = simulatedCluster('storage', [architecture('strong', { requirements: { storage: '2t' } }), LIGHT]);
  bed.serve(PAIR);
  bed.untilActive('web-light');
  expect(bed.view().members[0]?.note).toBe('cannot run: api: needs 2 TiB of storage, 1 TiB free at most');
});

test('a missing secret is refused before anything starts', () => {
  const bed = simulatedCluster('secret', [STRONG, architecture('light', { secrets: ['key'] })]);
  bed.define(PAIR);
  expect(bed.control('start')).toContain('there is no secret key');
  expect([bed.strategy().state, bed.tasks()]).toEqual(['defined', []]);
});

test('with nothing else to run it keeps what it has, and says so once', () => {
  const bed = simulatedCluster('hold', [STRONG, architecture('light', { requirements: { gpus: 1 } })]);
  bed.serve(PAIR);
  bed.untilActive('web-strong');
  bed.node(5).powerOff();
  bed.wait(15_000);
  expect(bed.view().summary).toContain('no other architecture can run');
  expect(bed.strategy().history[1]?.evidence[1]).toMatch(/^web-light cannot run: api: .*GPUs/);
  bed.node(5).powerOn();
  bed.until('it has recovered', () => !bed.strategy().holding);
  expect(bed.outcomes().slice(1)).toEqual(['needs-replacement kept', 'needs-replacement recovered']);
});

test('replacements are tried in order, and a better one takes over later', () => {
  const documents = [STRONG, architecture('broken', { args: ['crash'] }), architecture('second', onNode(4)), LIGHT];
  const bed = simulatedCluster('order', documents);
  bed.node(4).powerOff();
  bed.wait(3000);
  bed.serve({ main: 'strong', replacements: ['broken', 'second', 'light'], watch: { backoff: '1h' } });
  bed.untilActive('web-strong');
  bed.node(5).powerOff();
  bed.untilActive('web-light');
  bed.node(4).powerOn();
  bed.untilActive('web-second');
  expect(bed.outcomes().slice(1)).toEqual([
    'needs-replacement abandoned web-broken',
    'needs-replacement switched web-light',
    'replacement-ready switched web-second',
  ]);
});

test('poor quality brings the replacement, and each failed return doubles the wait', () => {
  const bed = simulatedCluster('quality', [STRONG, LIGHT]);
  const main = { architecture: 'strong', quality: [{ http: '/', latency: '10ms' }] };
  bed.serve({ ...PAIR, main, watch: { backoff: '4s', drain: '1s', settle: '1s' } });
  bed.untilActive('web-strong');
  bed.report('web-strong', false);
  bed.untilActive('web-light');
  expect(bed.strategy().history[1]?.evidence).toContain('web-strong: slow');
  const waits = [false, false, true].map((ok) => {
    const waitedMs = bed.until('main is tried', () => bed.strategy().switching !== null);
    bed.report('web-strong', ok);
    bed.until('the switch ends', () => bed.strategy().switching === null);
    expect(bed.strategy().active).toBe(ok ? 'web-strong' : 'web-light');
    return Math.round(waitedMs / 1000);
  });
  expect(waits).toEqual([4, 8, 16]);
});

test('auxiliaries run throughout, and stop last', () => {
  const client = { name: 'client', command: ['sim'], phase: 'serve', ...onNode(1) };
  const bed = simulatedCluster('aux', [STRONG, LIGHT, architecture('store', onNode(1), client)]);
  const stopped: string[] = [];
  bed.world.observers.add({ onReplicaGone: (_machine, { spec }) => void stopped.push(spec.name) });
  bed.define({ ...PAIR, ...QUICK, auxiliaries: ['store'] });
  expect(bed.control('serve')).toBe('cannot serve it: it is defined; the next step is start');
  bed.control('start');
  bed.untilActive('web-strong');
  expect(bed.tasks()).toEqual(['web-store-api', 'web-strong-api']);
  expect(bed.define(PAIR)).toContain('stop it first');
  bed.control('serve');
  bed.node(5).powerOff();
  bed.untilActive('web-light');
  bed.control('stop');
  bed.until('it has stopped', () => bed.strategy().state === 'defined');
  expect(stopped.slice(0, 2)).toEqual(['web-strong-api', 'web-light-api']);
  expect([stopped.length, bed.tasks(), bed.running()]).toEqual([4, [], []]);
  bed.control('remove');
  expect(instances.all(bed.peer().state()).size).toBe(0);
});

test('a name and a port belong to a strategy or to a task, never to both', () => {
  const bed = simulatedCluster('names', [STRONG, LIGHT]);
  const ports = [{ container: 80, host: 8080, protocol: 'tcp' as const }];
  bed.world.submit(bed.node(1), { ...makeSpec('other', false), ports });
  bed.wait(1000);
  expect(bed.define(PAIR)).toBe('port 8080 is taken by task other; choose another');
  expect(instances.all(bed.peer().state()).size).toBe(0);
  bed.define({ ...PAIR, port: 8081 });
  bed.world.submit(bed.node(1), makeSpec('Web', false));
  bed.wait(1000);
  expect(bed.peer().state().events.at(-1)?.message).toContain('the name web is taken by strategy web');
});

test('a chain shares its port with no task, strategy or other chain', () => {
  const bed = simulatedCluster('chain-ports', [STRONG, LIGHT]);
  const submit = (name: string, host: number) => {
    bed.world.submit(bed.node(1), { ...makeSpec(name, false), ports: [{ container: 80, host, protocol: 'tcp' }] });
    bed.wait(1000);
  };
  const apply = (name: string, port: number) => {
    const read = parseChainDocument({ name, port, handlers: { only: { command: ['sim'] } } });
    if (!read.ok) throw new Error(JSON.stringify(read));
    return bed.propose(applyChainCommand, { spec: read.spec, start: false });
  };
  bed.define({ ...PAIR, port: 8080 });
  submit('other', 8081);
  expect(apply('camera', 8080)).toBe('port: 8080 is taken by strategy web; choose another');
  expect(apply('camera', 8081)).toBe('port: 8081 is taken by task other; choose another');
  expect([apply('camera', 8082), apply('camera', 8082)]).toEqual([undefined, undefined]);
  expect(apply('second', 8082)).toBe('port: 8082 is taken by chain camera; choose another');
  submit('late', 8082);
  expect(bed.peer().state().events.at(-1)?.message).toContain('port 8082 is taken by chain camera');
});

test('a task that was removed by hand is deployed again when nothing can replace it', () => {
  const bed = simulatedCluster('repair', [STRONG]);
  bed.serve({ main: 'strong', ...QUICK });
  bed.untilActive('web-strong');
  bed.world.propose(bed.node(1), { type: 'task.remove', taskId: bed.peer().state().taskNames.get('web-strong-api') });
  bed.wait(8000);
  expect([bed.view().condition, bed.running()]).toEqual(['main', ['web-strong-api']]);
});

test('an exclusive task is not removed while a cut-off machine may hold its lease', () => {
  const bed = simulatedCluster('fence', [architecture('strong', { ...onNode(5), onPartition: 'stop' }), LIGHT]);
  bed.serve({ ...PAIR, ...QUICK });
  bed.untilActive('web-strong');
  bed.node(5).powerOff();
  bed.untilActive('web-light');
  expect(bed.until('it is removed', () => !bed.tasks().includes('web-strong-api'))).toBeGreaterThan(8000);
});

const chain = (name: string, fields: object = {}) => ({
  name,
  chain: { handlers: { work: { command: ['sim'], ...fields } } },
});
const whole = { requirements: { cpus: 64 } };
const feeder = { name: 'feeder', command: ['sim'], phase: 'serve' };
const CASES = {
  'both fit': { documents: [architecture('strong', onNode(5), feeder), architecture('light', {}, feeder)], kept: 2 },
  'the old one must stop first': {
    documents: [
      architecture('strong', onNode(5), { name: 'db', command: ['sim'], ...whole, ...onNode(4) }),
      architecture('light', { ...whole, ...onNode(4) }),
    ],
    kept: 2,
  },
  chains: { documents: [chain('strong', onNode(5)), chain('light')], kept: 1 },
};

describe.each(Object.entries(CASES))(
  'the master loses power at each step of a switch: %s',
  (name, { documents, kept }) => {
    /** Cuts the master's power after the given number of changes to the strategy or its instances. False if there are fewer. */
    function run(cutAt: number): boolean {
      const bed = simulatedCluster(`${name}-${cutAt}`, documents);
      bed.serve({ ...PAIR, ...QUICK });
      bed.untilActive('web-strong');
      let [changes, seen] = [0, ''];
      const untilSettled = (active: string): void => {
        const states = () => [...instances.all(bed.peer().state()).values()].map(({ state }) => state).sort();
        bed.until(`only ${active} is left`, () => {
          const master = bed.world.leader();
          const stopped = [...bed.peer().state().tasks.values()].filter(({ desired }) => desired === 'stopped').length;
          const now = `${bed.strategy()?.revision} ${states()} ${stopped}`;
          if (master !== undefined && now !== seen && changes++ === cutAt) restart(master);
          if (master !== undefined) seen = now;
          return (
            bed.strategy()?.active === active &&
            bed.strategy().switching === null &&
            states().join() === 'serving,undeployed'
          );
        });
      };
      const restart = (master: Machine): void => {
        bed.world.after(0, () => master.powerOff());
        bed.world.after(4000, () => master.powerOn());
      };
      bed.node(5).powerOff();
      untilSettled('web-light');
      bed.node(5).powerOn();
      untilSettled('web-strong');
      bed.wait(6000);
      bed.until('it is quiet', () => bed.view().condition === 'main' && bed.running().length === kept);
      expect(bed.tasks().filter((task) => !task.startsWith('web-strong'))).toEqual([]);
      expect(bed.running()).toEqual(bed.tasks());
      if (cutAt === 0)
        expect(bed.strategy().history[1]?.evidence.join().includes('stops first')).toBe(name.includes('first'));
      return changes > cutAt;
    }

    test('no task, replica or half-finished switch is left', () => {
      let steps = 0;
      while (run(steps)) steps++;
      expect(steps).toBeGreaterThanOrEqual(10);
    });
  },
);

test.each(Array.from({ length: lacks('soak') ? 3 : 60 }, (_, seed) => seed))(
  'after random power cuts and agent crashes only the main architecture is left (seed %i)',
  (seed) => {
    const exclusive = { onPartition: 'stop', stopGrace: '1s' };
    const documents = [
      architecture('strong', { ...onNode(5), ...exclusive }, feeder),
      chain('second', onNode(4)),
      architecture('light', exclusive),
    ];
    const bed = simulatedCluster(`random-${seed}`, documents);
    bed.serve({ main: 'strong', replacements: ['second', 'light'], watch: { ...QUICK.watch, backoffCap: '8s' } });
    const random = bed.world.rngFor('faults');
    for (let i = 0; i < 16; i++) {
      const machine = bed.node(Math.min(5, 1 + Math.floor(random.next() * 7)));
      if (!machine.powered) machine.powerOn();
      else if (random.next() < 0.25) machine.killAgent(random.next() * 8000);
      else machine.powerOff();
      bed.wait(random.next() * 5000);
    }
    for (const machine of bed.world.machines) if (!machine.powered) machine.powerOn();
    bed.wait(45_000);
    expect(bed.view().condition).toBe('main');
    expect([bed.tasks(), bed.running()]).toEqual(Array(2).fill(['web-strong-api', 'web-strong-feeder']));
  },
);

import { readFileSync } from 'node:fs';
import { constants, getPriority, setPriority } from 'node:os';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { sleeper, TestCluster } from '#test/fixtures/cluster.ts';
import { FLOODS, type Flooder, startFlooder } from '#test/fixtures/flooder.ts';

// Three honest peers, and a fourth member that floods them with everything a member can send: what an hour of it would be,
// without the pauses in which it is kept away. Needs an otherwise idle machine.

const PER_KIND = 10_000;
/** Of an agent, whatever comes. An idle one takes about 120 MiB. */
const MOST_MEMORY_MIB = 450;

let cluster: TestCluster;
let bad: Flooder | undefined;

const priority = getPriority();

beforeAll(async () => {
  cluster = new TestCluster();
  // The founder leads already and outranks the others: no handover by rank falls into the flood.
  cluster.extras.set(1, { args: ['--priority', '10'] });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'flood' });
  await cluster.fleet.submit(sleeper('keeper', { onPartition: 'keep' }));
  await cluster.fleet.submit(sleeper('safe', { onPartition: 'stop' }));
  for (const name of ['keeper', 'safe']) await cluster.untilRunning(1, name);
  // In life it has a machine of its own: here it is not to win by taking the processor away.
  setPriority(constants.priority.PRIORITY_LOW);
  bad = await startFlooder(await cluster.client(1).createToken(1));
});
afterAll(async () => {
  await bad?.stop();
  setPriority(priority);
  await cluster?.dispose();
});

const memoryMiB = (node: number): number => {
  const kib = /VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${cluster.agentPid(node)}/status`, 'utf8'))?.[1];
  return Number(kib) / 1024;
};
const replicas = async () =>
  await Promise.all(
    ['keeper', 'safe'].map(async (name) => {
      const { node, generation, startedAt, state } = await cluster.untilRunning(1, name);
      return { name, node, generation, startedAt, state };
    }),
  );

test('a member that floods costs no election, no lease and bounded memory, and is named', {
  timeout: 300_000,
}, async () => {
  const before = await cluster.cluster(1);
  const ran = await replicas();
  const agents = [1, 2, 3].map((node) => cluster.agentPid(node));
  const flooder = bad as Flooder;
  const report: string[] = [];
  for (const kind of FLOODS) {
    const over = new AbortController();
    const flooding = flooder.flood(kind, PER_KIND, AbortSignal.any([over.signal, AbortSignal.timeout(8_000)]));
    let done = false;
    void flooding.finally(() => {
      done = true;
    });
    let slowest = 0;
    let memory = 0;
    for (let n = 0; !done; n++) {
      const at = performance.now();
      await cluster.client(1 + (n % 3)).setSetting('user.honest', `${kind} ${n}`);
      slowest = Math.max(slowest, performance.now() - at);
      memory = Math.max(memory, ...[1, 2, 3].map(memoryMiB));
    }
    await flooding;
    const { term, masterName } = await cluster.cluster(1);
    report.push(
      `${kind}: ${flooder.sent[kind]} sent, slowest commit ${Math.round(slowest)} ms, ${Math.round(memory)} MiB, term ${term}`,
    );
    expect({ kind, term, masterName }).toEqual({ kind, term: before.term, masterName: before.masterName });
    expect(memory, report.join('\n')).toBeLessThan(MOST_MEMORY_MIB);
  }
  expect(await replicas()).toEqual(ran);
  expect([1, 2, 3].map((node) => cluster.agentPid(node))).toEqual(agents);
  const { stdout } = await cluster.cli(1, ['cluster', 'status']);
  expect(stdout).toMatch(/^throttled bad sends more .* than it may: \d+ dropped/m);
});

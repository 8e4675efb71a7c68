import { fork } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { parse, parseAllDocuments } from 'yaml';
import { runProgram } from '#adapters/process/run-program.ts';
import { freePort } from '#chaos/scenario/local-peers.ts';
import { until } from '#chaos/scenario/until.ts';
import type { LocalCluster, Print } from './local-cluster.ts';
import { printSwitches } from './strategy.ts';
import { peerSettings, STRONG_NODE } from './vision.ts';

const NAME = 'digits';
const TIMEOUT_MS = 120_000;
/** How long each architecture is plotted before the next event. */
const PLOT_MS = 6000;
/** Relative to the bundle in dist/. */
const EXAMPLE = join(import.meta.dirname, '../examples/learning');

/** Runs examples/learning. Gossip takes over twice: when the coordinator's machine dies, and when its accuracy falls. */
export async function showLearning(cluster: LocalCluster, exit: boolean, print: Print): Promise<void> {
  await cluster.form(3, peerSettings, print);
  const { architectures, strategies } = cluster.client(1);
  const read = (file: string): string => readFileSync(join(EXAMPLE, file), 'utf8');
  const data = join(cluster.dir, 'pictures');
  await runProgram([process.execPath, join(EXAMPLE, 'make-data.mjs'), data]);
  for (const document of parseAllDocuments(read('architectures.yaml'))) {
    const architecture = document.toJS();
    // All peers are on this machine, so no other needs to reach the programs.
    for (const task of architecture.tasks) task.env = { ...task.env, LISTEN_ADDRESS: '127.0.0.1' };
    const add = () => architectures.add(architecture, { directory: EXAMPLE });
    const { name } = await until('the architectures are added', TIMEOUT_MS, add);
    await architectures.addData(name, 'pictures', { deploy: data });
  }
  const port = await freePort();
  await strategies.define({ ...parse(read('strategy.yaml')), port });
  await strategies.start(NAME);
  await strategies.serve(NAME);
  const untilActive = (name: string) =>
    until(`${name} learning serves`, TIMEOUT_MS, async () => (await strategies.get(NAME)).active === `${NAME}-${name}`);
  const url = `http://127.0.0.1:${port}`;
  print(`Three edges learn to read digits, with a coordinator on node${STRONG_NODE}. The accuracy at ${url}:`);
  await untilActive('federated');
  const file = resolve('accuracy.svg');
  const plot = fork(join(EXAMPLE, 'plot.mjs'), [url, file], { execArgv: [] });
  const plotted = once(plot, 'exit');
  process.once('exit', () => plot.kill());
  const damage = () => fetch(`${url}/damage`, { method: 'POST' });
  for (const [mark, text, act, successor] of [
    ['killed', `Killing node${STRONG_NODE} and everything it runs.`, () => cluster.kill(STRONG_NODE), 'gossip'],
    ['restarted', `Starting node${STRONG_NODE} again.`, () => cluster.fleet.restart(STRONG_NODE), 'federated'],
    ['damaged', "Damaging the coordinator's model. The strategy's threshold is 60%.", damage, 'gossip'],
  ] as const) {
    await delay(PLOT_MS);
    print(text);
    plot.send(mark, () => {});
    await act();
    await untilActive(successor);
  }
  await untilActive('federated');
  await delay(PLOT_MS);
  plot.kill();
  if ((await plotted)[0] !== 0) throw new Error('the plot failed, or an answer was no better than chance');
  printSwitches((await strategies.get(NAME)).history, print);
  print(`\nThe plot is in ${file}`);
  if (!exit) await cluster.invite(1, ['ps', `strategy why ${NAME}`], print);
}

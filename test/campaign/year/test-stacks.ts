import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { ChecksView, TestStackView } from '#features/applications/test-stacks/schemas.ts';
import { tracesOfTestStacks } from '#test/fixtures/test-stacks.ts';
import { acknowledged, asFinding, inApp } from './checks.ts';
import type { Turn } from './commands.ts';
import { Finding } from './oracle.ts';
import type { Site } from './site.ts';

// The steps that start a test stack of a project, and what must hold after them.

const LIFETIME = '45s';
/** For the expiry, and for a check that a new master starts again. */
const GONE_WITHIN_MS = 180_000;
const MARK = 'written-in-a-copy';
/** The pattern of the ports that test stacks get. */
const ANY_PORT = '28\\d{3}';
const RECORDS = ['copies', 'stacks', 'tasks?all=true', 'volumes', 'backups', 'networks', 'trash'];

/** A fault tests more where the test stack is. */
const placeOf = ({ fault, machine }: Turn): string[] => ['--on', nodeName(fault?.machine ?? machine)];

/** The test stack has the writes of the backup. It then destroys its data, and ends by the owner's command or by itself. */
export async function lookAtTestStack(turn: Turn): Promise<void> {
  const { site, from, project, number, run } = turn;
  const owed = acknowledged(site, project);
  await site.must(from, ['backup', 'now', '--stack', project]);
  await run('try', project, '--for', LIFETIME, ...placeOf(turn));
  const [testStack] = (await site.fleet.request<{ items: TestStackView[] }>('GET', '/v1/copies')).items;
  if (testStack === undefined) throw new Error('the test stack has ended early');
  const found = Number(await inApp(site, from, testStack.name, 'wc -c </data/count'));
  if (!(found >= owed))
    throw new Finding('lost', `a test stack of ${project} has ${found} of its backup's ${owed} writes`);
  await inApp(site, from, testStack.name, `: >/data/count; echo >/data/${MARK}; sync`);
  if (number % 2 === 0) await run('try', '--rm', testStack.name);
}

export const checkStack = (turn: Turn): Promise<string> => turn.run('try', turn.project, '--check', ...placeOf(turn));

async function leftovers(site: Site): Promise<string[]> {
  const found = await tracesOfTestStacks(site.lab, site.machines, [ANY_PORT]);
  for (const host of site.machines)
    for (const path of RECORDS) {
      const answer = JSON.stringify(await site.fleet.client(host).request('GET', `/v1/${path}`));
      const [name] = /[\w-]+-copy-[\w-]+/.exec(answer) ?? [];
      if (name) found.push(`${name} in /v1/${path} of ${nodeName(host)}`);
    }
  return found;
}

/** Nothing of a test stack is left, the real data has none of its writes, and no fault was blamed on the backups, which are all good. */
export async function checkAfterTestStacks({ site, from, project }: Turn): Promise<void> {
  const checks = () => site.fleet.request<ChecksView>('GET', `/v1/stacks/${project}/checks`);
  const isClean = async (): Promise<boolean> => {
    if ((await checks()).pending) throw new Error(`the check of ${project} has not ended`);
    const found = await leftovers(site);
    if (found.length > 0) throw new Error(found.slice(0, 10).join('; '));
    return true;
  };
  await until('nothing of a test stack is left', GONE_WITHIN_MS, isClean, 2000).catch(asFinding('leftover'));
  const failed = (await checks()).items.find(({ outcome }) => outcome === 'failed');
  if (failed) throw new Finding('false-alarm', `a check of ${project} has failed: ${failed.reason}`);
  const list = () => inApp(site, from, project, 'ls /data');
  const files = await until('its application answers', GONE_WITHIN_MS, list, 1000).catch(asFinding('failed'));
  if (files.includes(MARK)) throw new Finding('leak', `${project} has a file that its test stack wrote`);
}

import type Docker from 'dockerode';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printError, printWarnings } from '#terminal/output.ts';
import { ADDRESS_OFFER, readClusterAddress, setClusterAddress } from '#features/network/https-domains/client.ts';
import { isOurs } from '../docker/containers.ts';
import { expectNoDrift } from '../docker/drift.ts';
import { isRunning, listContainers, nameOf, projectOf, usesNetworkOf } from '../docker/inventory.ts';
import { findProject, projectsIn } from '../plan/find-project.ts';
import { capacityWarnings } from '../plan/needs.ts';
import { type Plan, planAdoption } from '../plan/plan.ts';
import { sharedFoldersHere } from '../plan/shared-folders.ts';
import { viewPlan } from '../plan/view.ts';
import type { LocalPeer } from '../schemas.ts';
import type { AdoptFlags } from './adopt-flags.ts';
import { requireLocalPeer, say, withJournal } from './local-move.ts';
import { adoptFolder } from './move-folder.ts';
import { moveIn } from './move-in.ts';
import { printPlan, printScripts } from './print-plan.ts';
import { programForScripts } from '../plan/host-scripts.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { isUnicastIpv4 } from '#model/task-network.ts';

export async function adopt(client: ApiClient, wanted: string | undefined, flags: AdoptFlags): Promise<void> {
  if (flags.all && wanted !== undefined)
    throw new TaskOrgError('invalid_input', `--all takes every project; leave out ${wanted}, or --all`);
  const peer = await requireLocalPeer(client, 'adopt');
  if (flags.address !== undefined && !isUnicastIpv4(flags.address))
    throw new TaskOrgError('invalid_input', `--address: expected an IPv4 address, found '${flags.address}'`, {
      hint: 'choose an unused address of the LAN, such as 192.168.1.60, without a port',
    });
  const plans = await planAll(client, peer, wanted, flags);
  const stray = flags.priority?.find(
    ({ project }) => project !== undefined && !plans.some(({ name }) => name === project),
  );
  if (stray !== undefined)
    throw new TaskOrgError('invalid_input', `--priority: ${stray.project} is not among the projects to adopt`, {
      hint: 'correct the name; for a project that is in the cluster, set x-task-org.priority in its file and run task-org up',
    });
  const views = await Promise.all(plans.map((plan) => viewPlan(plan, programForScripts(peer.dataDir))));
  const isJson = flags.format === 'json';
  for (const [i, view] of views.entries()) {
    if (!isJson && i > 0) print('');
    if (!isJson) printPlan(view, plans[i]?.generated?.path);
    else if (flags.dryRun) print(JSON.stringify(view));
  }
  if (plans.length > 0)
    printWarnings(
      await capacityWarnings(
        client,
        plans.flatMap(({ needs }) => needs),
      ),
    );
  const { tieBreaker } = await client.get<ClusterView>('/v1/cluster');
  if (tieBreaker?.next !== undefined) printWarnings([`${tieBreaker.message}; next: ${tieBreaker.next}`]);
  const newer = plans.find(({ earlier }) => earlier === 'unknown');
  if (newer?.dockerOn !== undefined && !flags.replaceData)
    throw new TaskOrgError(
      'refused',
      `nothing was changed: Docker on ${newer.dockerOn} has the present data of ${newer.name}`,
      {
        hint: `run task-org adopt there; to go on with this machine's older data, stop the project there and add --replace-data`,
      },
    );
  if (newer !== undefined && !flags.replaceData)
    throw new TaskOrgError(
      'refused',
      `nothing was changed: the cluster has data of ${newer.name} that may be newer than Docker's`,
      {
        hint: "to go on with the cluster's data, run task-org up; to go on with Docker's, add --replace-data",
      },
    );
  if (flags.dryRun || plans.length === 0) return;
  const risky = views.flatMap(({ project, risks, scripts }) => (risks.length + scripts.length > 0 ? project : []));
  if (risky.length > 0) say(`See the top of the plan of ${risky.join(', ')} for what will be lost or stop working.`);
  await confirm(`Adopt ${plans.map(({ name }) => name).join(', ')}?`, flags.yes);
  if (flags.address !== undefined)
    say(`the cluster has the address ${(await setClusterAddress(client, flags.address)).address}`);
  const failed: string[] = [];
  const folders = new Map<string, Promise<void>>();
  for (const [i, plan] of plans.entries()) {
    const moved = await withJournal(client, peer, plan.name, async (ctx, interrupted) => {
      try {
        // A folder is adopted once, and its failure is that of every project that uses it.
        for (const folder of plan.folders.filter(({ size }) => size !== undefined))
          await folders.getOrInsertComputed(folder.name, () => adoptFolder(client, peer, folder));
        return { ...(await moveIn(ctx, peer, plan, flags, interrupted)), isInterrupted: interrupted.aborted };
      } catch (error) {
        // One project's failure must not keep the others under Docker, since a repeated --all would stop at it again.
        if (!flags.all || interrupted.aborted || hasCode(error, 'unreachable')) throw error;
        process.exitCode = printError(error);
        failed.push(plan.name);
        return undefined;
      }
    });
    if (moved === undefined) continue;
    const { isInterrupted, ...result } = moved;
    if (isJson) print(JSON.stringify({ ...views[i], ...result }));
    else if (!views[i]?.services.some(({ starts }) => starts))
      print(`${plan.name} is in the cluster, and stays stopped.`);
    else
      print(
        `${plan.name} runs in the cluster${result.downtimeMs ? `; it was down for ${(result.downtimeMs / 1000).toFixed(1)} s` : ''}.`,
      );
    note(
      `Docker's containers and data stay, and do not start by themselves. To delete them: task-org adopt --remove-originals ${plan.name}`,
    );
    for (const to of new Set(plan.loads.flatMap((load) => load.to?.name ?? [])))
      printWarnings([`until another machine has room for a copy, ${plan.name} cannot fail over from ${to}`]);
    if (!isJson && views[i]) printScripts('Now change these jobs:', views[i]);
    const rest = plans.slice(i + 1).map(({ name }) => name);
    if (isInterrupted && rest.length > 0)
      throw new TaskOrgError('aborted', `interrupted; still under Docker: ${rest.join(', ')}`);
  }
  if (failed.length > 0) say(`the adoption of ${failed.join(', ')} failed; the errors are above`);
  if ((await readClusterAddress(client)).isRecommended) note(ADDRESS_OFFER);
}

/** With `--all`, a project that cannot be adopted is reported and left out. */
async function planAll(
  client: ApiClient,
  peer: LocalPeer,
  wanted: string | undefined,
  flags: AdoptFlags,
): Promise<Plan[]> {
  const all = await listContainers();
  const plans: Plan[] = [];
  const batch = { projects: flags.all ? projectsIn(all) : [], folders: await sharedFoldersHere(client) };
  for (const name of flags.all ? inNetworkOrder(all) : [wanted])
    try {
      const found = await findProject(all, name, flags);
      say(`measuring the data of ${found.name}`);
      const plan = await planAdoption(client, peer, found, all, flags, batch);
      const specs = plan.prepared.draft.tasks.map(({ spec }) => spec);
      if (plan.generated === undefined) expectNoDrift(specs, plan.containers);
      plans.push(plan);
    } catch (error) {
      if (!flags.all) throw error;
      say(`${name} is left out${hasCode(error, 'already_exists') ? ': the cluster has it already' : ':'}`);
      if (!hasCode(error, 'already_exists')) process.exitCode = printError(error);
    }
  const single = flags.all
    ? all.filter((info) => isRunning(info) && !isOurs(info) && !projectOf(info)).map(nameOf)
    : [];
  if (single.length > 0) say(`${single.join(', ')}: in no project; to adopt one: task-org adopt CONTAINER`);
  const down = new Set(
    plans.flatMap(({ others }) =>
      others.flatMap(({ directory, project }) =>
        others.some((one) => one.isMoved && one.project === project) ? [] : (directory ?? []),
      ),
    ),
  );
  if (flags.all && down.size > 0)
    say(`${[...down].join(', ')}: left out, for lack of containers; to adopt one, run task-org adopt there`);
  if (flags.all && plans.length === 0) say('there is no project to adopt');
  return plans;
}

/** Sorts projects by how many other projects' networks they use. A project that joins another's container comes last. */
function inNetworkOrder(all: readonly Docker.ContainerInfo[]): string[] {
  const projects = projectsIn(all);
  const networksOf = (project: string): string[] =>
    all
      .filter((info) => projectOf(info) === project && !isOurs(info))
      .flatMap((info) => Object.keys(info.NetworkSettings?.Networks ?? {}));
  const borrowed = (project: string): number =>
    projects.filter((other) => other !== project && networksOf(project).some((name) => name.startsWith(`${other}_`)))
      .length;
  const joins = (project: string): number =>
    Number(
      all.some(
        (info) =>
          projectOf(info) === project &&
          all.some((other) => projectOf(other) !== project && usesNetworkOf(info, other.Id)),
      ),
    );
  return projects.toSorted((a, b) => joins(a) - joins(b) || borrowed(a) - borrowed(b));
}

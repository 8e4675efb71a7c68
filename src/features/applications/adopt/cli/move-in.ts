import { randomBytes } from 'node:crypto';
import { mkdir, writeFile } from 'node:fs/promises';
import { dirname } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { dockerNameOf } from '#model/container-name.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { printWarnings, shortId } from '#terminal/output.ts';
import { type KeptBackup, loadProjectTools, type Prepared } from '#features/applications/compose/client.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import { allowStack } from '#features/applications/host-access/client.ts';
import { copyToSecondMachine } from '#features/applications/images/client.ts';
import { deliverMounts, expectUnused, recordHomes } from '#features/data/project-volumes/client.ts';
import { keepOwnFiles } from '../docker/container-files.ts';
import { engine, freeNames, remember, retireContainers } from '../docker/containers.ts';
import { isRunning, isServiceOf, listContainers } from '../docker/inventory.ts';
import { runPreStop } from '../docker/pre-stop.ts';
import { adoptedDir } from '../moves/directory.ts';
import type { AdoptMove } from '../moves/journal.ts';
import { type AdoptionResult, settleAdoption } from '../moves/settle-adoption.ts';
import type { SettleContext } from '../moves/settle.ts';
import { takenFrom } from '../plan/copies.ts';
import { recordNeeds } from '../plan/needs.ts';
import { recordOriginals } from '../plan/originals.ts';
import { type Plan, previewStart } from '../plan/plan.ts';
import type { DockerContainer, LocalPeer } from '../schemas.ts';
import type { AdoptFlags } from './adopt-flags.ts';
import { type CopiedData, copyAhead, whileDiskLasts } from './copy-data.ts';
import { say, whileUnavailable } from './local-move.ts';

// Carries out a plan. README.md has the steps, and what an interruption of each leaves.

/** The time that the services get to become healthy, in addition to the longest start period of their health checks. */
const HEALTHY_MS = 120_000;
const ENGINE_LAG_MS = 2000;

export async function moveIn(
  ctx: SettleContext,
  peer: LocalPeer,
  plan: Plan,
  flags: AdoptFlags,
  signal: AbortSignal,
): Promise<{ readonly downtimeMs: number }> {
  const { client, journal } = ctx;
  const attempt = randomBytes(16).toString('hex');
  const { planLiveBinds } = await loadProjectTools();
  const ahead = async () => {
    await begin(client, plan, attempt);
    const data = await copyAhead(client, peer, plan, signal);
    await provideImages(client, plan);
    const live = await planLiveBinds(client, plan.prepared, { isAdopting: true });
    const waves = await containersInOrder(plan);
    signal.throwIfAborted();
    const move = describeMove(plan, attempt, waves.flat(), flags);
    await journal.write(move);
    return { data, waves, move, live };
  };
  const { data, waves, move, live } = await ahead().catch((cause: unknown) => {
    throw underDocker(plan, signal.aborted ? signal.reason : cause, 'is still under Docker');
  });
  const stoppedAt = performance.now();
  let step = move.step;
  let failure: unknown;
  let copiedAt = 0;
  try {
    say("stopping Docker's containers");
    await retireContainers(waves.toReversed(), async (id) => {
      const service = plan.containers.find(({ container }) => container.Id === id)?.service;
      const spec = plan.prepared.draft.tasks.find(
        (task) => service !== undefined && task.spec.service === service,
      )?.spec;
      if (spec?.preStop !== undefined) await runPreStop(id, spec, signal);
    });
    await freeNames(
      waves.flat(),
      plan.prepared.draft.tasks.flatMap(({ spec }) => dockerNameOf(spec) ?? []),
    );
    copiedAt = await recordOriginals(peer.dataDir, plan, attempt);
    const prepared = await lastCopy(client, plan, data);
    signal.throwIfAborted();
    await journal.write({ ...move, step: 'asked' });
    step = 'asked';
    const adoption = { step: 'start', attempt, basis: data.basis };
    await client.json('PUT', `/v1/stacks/${plan.name}`, { ...prepared.request, ...plan.request, adoption });
    await recordNeeds(client, plan.needs, false);
  } catch (error) {
    failure = signal.aborted ? signal.reason : error;
  }
  const result = await whileUnavailable(() => settleAdoption(ctx, { ...move, step }, signal)).catch(
    (cause: unknown) => {
      throw new TaskOrgError(
        'unreachable',
        `the adoption of ${plan.name} is not complete: ${toTaskOrgError(cause).message}`,
        {
          hint: "do not start Docker's containers yourself: this machine's peer finishes or undoes it once it has a master again",
          cause,
        },
      );
    },
  );
  await reportOutcome(client, plan, result, failure);
  const downtimeMs = move.containers.some(({ wasRunning }) => wasRunning)
    ? Math.round(performance.now() - stoppedAt)
    : 0;
  await live.afterDeployment([], copiedAt);
  await saveOwnFiles(peer, plan, signal);
  return { downtimeMs };
}

/**
 * A service that starts with another image cannot take its container's files along. This saves them from `docker system prune`, outside
 * the project's folder, which `up` may deliver.
 */
async function saveOwnFiles({ dataDir }: LocalPeer, { containers, copies }: Plan, signal: AbortSignal): Promise<void> {
  for (const { Id, Name } of containers.flatMap(({ container, isImageGone }) => (isImageGone ? container : [])))
    await whileDiskLasts(dataDir, signal, (within) =>
      keepOwnFiles({ Id, Names: [Name] }, adoptedDir(dataDir), say, takenFrom(copies, Id), within),
    ).catch((error: unknown) =>
      printWarnings([
        `the files that only ${Name.slice(1)} has were not copied, so keep that container: ${toTaskOrgError(error).message}`,
      ]),
    );
}

async function begin(client: ApiClient, plan: Plan, attempt: string): Promise<void> {
  const { provideImages: pullOrBuild } = await loadProjectTools();
  const { name, generated, prepared, request, choices, preview } = plan;
  if (generated !== undefined) {
    await mkdir(dirname(generated.path), { recursive: true });
    // The file is private because it contains the containers' environment variables.
    await writeFile(generated.path, generated.text, { mode: 0o600, flag: 'wx', flush: true });
  }
  printWarnings(await allowStack(client, name, plan.allow.missing, 'everywhere'));
  await pullOrBuild(
    client,
    prepared.project,
    preview.steps.filter(({ service }) => request.imageIds?.[service] === undefined),
    {},
  );
  // Project files that a container may write are uploaded after the container has stopped.
  const holdings = prepared.mountPlan.holdings.filter(({ isData }) => !isData);
  await deliverMounts(client, { ...prepared.mountPlan, holdings }, { progress: say, movesVolumes: false });
  const body = { attempt, choices, deployment: { ...prepared.request, ...request } };
  const { items } = await client.json<{ items: KeptBackup[] }>('PUT', `/v1/stacks/${name}/adoption`, body);
  await recordNeeds(client, plan.needs, true);
  for (const { task, backup } of items)
    say(
      `the cluster's earlier data of ${task} is kept; to return to it later: task-org restore ${task} --backup ${shortId(backup)}`,
    );
  await provideImages(client, plan);
}

/** Copies the images to a second machine. A dry run of the deployment comes first, so that a refusal costs no downtime. */
async function provideImages(client: ApiClient, { name, prepared, request, loads }: Plan): Promise<void> {
  const { blocked, steps } = await whileUnavailable(() =>
    previewStart(client, name, { ...prepared.request, ...request }),
  );
  if (blocked !== undefined) throw new TaskOrgError('refused', blocked);
  for (const [image, [step]] of Map.groupBy(steps, ({ pinnedImage }) => pinnedImage))
    if (image !== undefined)
      await copyToSecondMachine(
        client,
        image,
        (text) => say(`image of ${step?.service}: ${text}`),
        loads[0]?.to?.id,
      ).catch((error: unknown) =>
        printWarnings([
          `the image of ${step?.service} is only on this machine for now: ${toTaskOrgError(error).message}`,
        ]),
      );
}

/** Groups the containers into waves, dependencies first. Throws if a container was replaced or started since the plan. */
async function containersInOrder({ name, containers, orphans, prepared }: Plan): Promise<DockerContainer[][]> {
  const all = await listContainers();
  const known = [...containers, ...orphans].map(({ container }) => container.Id);
  const isSame =
    known.every((id) => all.some(({ Id }) => Id === id)) &&
    all.every((info) => !isServiceOf(name, info) || known.includes(info.Id));
  if (!isSame) throw new TaskOrgError('busy', 'its containers were replaced during the copy');
  const started = containers.find(
    ({ container }) => !container.State.Running && all.some((info) => info.Id === container.Id && isRunning(info)),
  );
  if (started !== undefined) throw new TaskOrgError('busy', `${started.service} was started after the plan was made`);
  const depths = new Map<string, number>();
  const waves: DockerContainer[][] = [];
  for (const [service, { depends_on: needs = {} }] of prepared.project.services) {
    const depth = Math.max(0, ...Object.keys(needs).map((other) => (depths.get(other) ?? -1) + 1));
    depths.set(service, depth);
    waves[depth] ??= [];
    for (const { container } of containers.filter((one) => one.service === service))
      waves[depth].push(remember(await engine().getContainer(container.Id).inspect()));
  }
  return waves;
}

function describeMove(
  { prepared, containers, request }: Plan,
  attempt: string,
  stopped: DockerContainer[],
  flags: AdoptFlags,
): AdoptMove {
  const specs = prepared.draft.tasks.map(({ spec }) => spec).filter(({ name }) => !request.keepStopped?.includes(name));
  const wasUnhealthy = (service: string | undefined): boolean =>
    containers.some(
      (one) =>
        one.service === service && one.container.State.Running && one.container.State.Health?.Status === 'unhealthy',
    );
  const startPeriodsMs = containers.map(({ container }) => (container.Config.Healthcheck?.StartPeriod ?? 0) / 1e6);
  return {
    kind: 'adopt',
    attempt,
    step: 'stopping',
    containers: stopped,
    heirs: prepared.draft.tasks.flatMap(({ spec }) =>
      containers
        .filter(({ service }) => service === spec.service)
        .slice(0, spec.replicas)
        .map(({ container }, slot) => ({ container: container.Id, task: spec.name, slot })),
    ),
    tasks: specs.map(({ name, service }) => ({ name, mustBeHealthy: !wasUnhealthy(service) })),
    timeoutMs: flags.waitTimeout === undefined ? HEALTHY_MS + Math.max(0, ...startPeriodsMs) : flags.waitTimeout * 1000,
  };
}

/** Returns the deployment, with the project's files as Docker has left them. */
async function lastCopy(client: ApiClient, plan: Plan, data: CopiedData): Promise<Prepared> {
  const sources = plan.copies.flatMap(({ source }) => source ?? []);
  say('copying the rest, and verifying the copy');
  await expectUnused(sources, ENGINE_LAG_MS);
  await data.finish();
  await client.json('POST', `/v1/stacks/${plan.name}/adoption/files`, {});
  const prepared = await plan.prepare();
  await deliverMounts(client, prepared.mountPlan, { progress: say, movesVolumes: false });
  const read = prepared.mountPlan.holdings.flatMap(({ volume, seed, path, isData }) =>
    seed && path && !isData ? { volume, seed, path } : [],
  );
  await recordHomes(client, plan.name, read);
  // A container that was started meanwhile would have written after the copy.
  await expectUnused(sources, 0);
  return prepared;
}

function underDocker({ name }: Plan, cause: unknown, state: string, hint?: string): TaskOrgError {
  const error = toTaskOrgError(cause);
  return new TaskOrgError(
    error.code === 'invalid_input' ? 'refused' : error.code,
    `${name} ${state}: ${error.message}`,
    {
      hint:
        hint ??
        error.hint ??
        `run task-org adopt again to go on; task-org compose -p ${name} down -v deletes what was copied`,
      cause,
    },
  );
}

/** Throws unless the services run in the cluster. */
async function reportOutcome(client: ApiClient, plan: Plan, result: AdoptionResult, failure: unknown): Promise<void> {
  const { checkIngressPorts } = await loadProjectTools();
  const logs = `task-org compose -p ${plan.name} logs`;
  const reason = result.failure === undefined ? failure : new TaskOrgError('runtime_failed', result.failure);
  if (result.side === 'docker') {
    const state =
      result.errors.length === 0 ? 'is under Docker again, as before' : 'is under Docker again, but not all of it runs';
    throw underDocker(
      plan,
      reason ?? new TaskOrgError('aborted', 'the adoption was cancelled'),
      state,
      result.hasStarted ? `${logs} shows why` : undefined,
    );
  }
  if (result.failure !== undefined) {
    const why = result.staysBecause === undefined ? '' : `. It stays there, since ${result.staysBecause}`;
    const message = `${plan.name} is in the cluster, but has not come up: ${result.failure}${why}`;
    throw new TaskOrgError('runtime_failed', message, {
      hint: `${logs} shows why; correct its files and run task-org up, or move it back with its data: task-org eject`,
    });
  }
  const { tasks } = await client.get<StackDetail>(`/v1/stacks/${plan.name}`);
  await checkIngressPorts(client, tasks).catch((error: unknown) => printWarnings([toTaskOrgError(error).message]));
}

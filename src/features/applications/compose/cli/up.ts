import { randomBytes } from 'node:crypto';
import { constants } from 'node:os';
import type { ApiClient } from '#client/api-client.ts';
import { isRoot } from '#client/local-peer.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { requiredJobsOf } from '#model/task-stack.ts';
import { warnAndAsk } from '#terminal/history-loss.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { allowNeeds } from '#features/applications/host-access/client.ts';
import { deliverMounts } from '#features/data/project-volumes/client.ts';
import type { LoadOptions } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import { planBinds } from './bind-plan.ts';
import { expectAvailable, planImages, provideImages, pullMissingImages } from './images-for-up.ts';
import { describeImports, importAndDeploy } from './import-binds.ts';
import { editCheck } from './kept-files.ts';
import { planLiveBinds } from './live-binds.ts';
import { guardOtherStack } from './other-file.ts';
import { stackRoute } from './project.ts';
import { whileNoMaster } from './retry.ts';
import { attach } from './up-attach.ts';
import { findExistingData, warnOfOtherNames } from './up-engine.ts';
import { checkForUp, confirmUp, type UpFlags } from './up-flags.ts';
import { printNotices } from './up-notices.ts';
import { stopsOnExit } from './up-overrides.ts';
import { describeAction, offlinePlan, type Preview, printAllWarnings, printPlan } from './up-plan.ts';
import { prepare } from './up-prepare.ts';
import { printSpace, withUploadSpace } from './up-space.ts';
import { waitForStack } from './wait.ts';

export async function up(
  client: ApiClient,
  options: LoadOptions,
  named: readonly string[],
  flags: UpFlags,
): Promise<void> {
  if (flags.forceRecreate && (flags.recreate === false || flags.start === false))
    throw new TaskOrgError('invalid_input', '--force-recreate cannot be combined with --no-recreate or --no-start');
  const since = Date.now();
  const isAtHome = client.isLocal && isRoot();
  const { project, files, untouched, draft, request, imports, wholePlan, mountPlan } = await whileNoMaster(() =>
    prepare(client, { ...options, storage: flags.storage }, named, { ...flags, mayImport: true }),
  );
  if (flags.dependenciesOf === undefined && !options.stored) await guardOtherStack(client, project, flags);
  const checkEdit = files && editCheck(client, project.name, options, files, flags);
  let edit = await checkEdit?.();
  if (flags.dependenciesOf === undefined) printAllWarnings(project.diagnostics.warnings);
  const local = options.stored ? { tasks: [], holdings: [] } : draft;
  const imported = imports.map(({ path }) => path);
  const live = await checkForUp(flags, () =>
    planLiveBinds(client, { project, draft: local }, { imported, useProject: flags.useProject }),
  );
  const binds = await planBinds(client, mountPlan, flags, untouched);
  const withheld = binds.view.flatMap((bind) => (bind.withheld ? bind.path : []));
  // The rest is deployed, but not all that was asked for.
  if (withheld.length > 0) process.exitCode = 1;
  const tasks = request.tasks.map(binds.withKeptSeeds);
  const route = `${stackRoute(project.name)}?id=${randomBytes(16).toString('base64url')}`;
  let followTags: string[] | undefined;
  let mayLeaveData: true | undefined;
  const send = (dryRun: boolean, replacement?: string): Promise<DeployView> => {
    const kept = dryRun ? undefined : request.project && { ...request.project, edit };
    return whileNoMaster(() =>
      client.json('PUT', route, { ...request, project: kept, tasks, dryRun, replacement, followTags, mayLeaveData }),
    );
  };
  const preview = async (): Promise<Preview> =>
    withUploadSpace(await send(true), mountPlan, imports, (uploads) =>
      client.json('PUT', route, { ...request, project: undefined, tasks, dryRun: true, uploads }),
    );
  const findData = (plan: Preview) =>
    findExistingData(client, { project, draft, imports, plan, withheld, isNamed: Boolean(options.name) }, flags);
  const ownSteps = ({ steps }: Preview): Preview['steps'] =>
    steps.filter(({ task }) => draft.tasks.some(({ spec }) => spec.name === task));
  const expectDeployable = async (plan: Preview, leavesData: boolean): Promise<void> => {
    if (leavesData) await confirmUp('Deploy without that data?', flags);
    const own = ownSteps(plan);
    const { builds, unavailable } = planImages(project, own, flags);
    expectAvailable(project, unavailable);
    const [unbuilt] = options.stored ? builds : [];
    if (unbuilt !== undefined)
      throw new TaskOrgError('refused', `${unbuilt} cannot be built, since the cluster does not keep build contexts`, {
        hint: own.some(({ service, hasImage }) => service === unbuilt && hasImage)
          ? "run this in the project's folder, or add --no-build"
          : 'no machine has its image either; build it from its sources, or docker load it on any machine',
      });
  };
  const pointToUpdate = ({ steps }: Preview): void => {
    const names = steps.flatMap(({ service, fields }) => (fields.includes('image') ? service : []));
    if (names.length > 0 && wholePlan.holdings.some(({ isData }) => isData) && flags.dependenciesOf === undefined)
      note(
        `${names.join(', ')} gets another image. Unlike up, task-org compose update --files keeps clients out meanwhile, and takes the whole stack back with its data if that fails`,
      );
  };
  if (flags.dryRun) {
    const plan = await preview().catch((error: unknown) =>
      flags.check ? Promise.reject(error) : offlinePlan(error, project, draft),
    );
    printNotices(project.directory, draft, plan.steps, isAtHome);
    const { view, leavesData } = await findData(plan);
    // A dry run works without a peer, and with a limited token.
    const allowLists = await allowNeeds(client, draft.tasks).catch(() => undefined);
    printPlan(
      { ...plan, ...view, allowLists, binds: binds.view },
      draft,
      planImages(project, plan.steps, flags),
      flags,
    );
    for (const line of describeImports(draft, imports, flags, plan.shares))
      (flags.format === 'json' ? note : print)(line);
    printSpace(plan);
    pointToUpdate(plan);
    if (plan.blocked) throw new TaskOrgError('refused', 'up would refuse this plan');
    return await checkForUp(flags, () => expectDeployable(plan, leavesData));
  }
  // A refusal should come before minutes of building and uploading.
  const plan = await preview().catch(async (error: unknown) => {
    if (!hasCode(error, 'refused', 'name_in_use')) throw error;
    // The port or name may be taken by this very project: under the name of another folder, or of a renamed service.
    await warnOfOtherNames(client, project);
    const withoutOrphans = { ...request, tasks, dryRun: true, removeOrphans: true };
    if (await client.json('PUT', route, withoutOrphans).catch(() => false))
      printWarnings(['a service that is no longer in the project is in the way; replace it with --remove-orphans']);
    throw error;
  });
  if (plan.blocked) throw new TaskOrgError('refused', plan.blocked);
  const existing = await findData(plan);
  await warnAndAsk(plan.endsHistory ?? [], 'Deploy, and give up that history?', flags.yes);
  await expectDeployable(plan, existing.leavesData);
  // The findings were agreed to, or the import settles them. A peer of 0.8.0 has none.
  if (plan.leftData !== undefined) mayLeaveData = true;
  printSpace(plan);
  pointToUpdate(plan);
  const own = ownSteps(plan);
  await pullMissingImages(client, project, plan.steps, flags);
  const { built, mayHaveChanged } = await provideImages(client, project, own, flags);
  // A build from the cache leaves the tag as it was.
  if (own.some(({ imageHeld }) => imageHeld)) followTags = [...built];
  const expected = mayHaveChanged ? await send(true) : plan;
  if (expected.steps.some(({ service, hasImage }) => built.includes(service) && !hasImage))
    throw new TaskOrgError(
      'image_missing',
      'the images were built on an engine outside the cluster; nothing was deployed',
      {
        hint: 'run this on a machine of the cluster, or point DOCKER_HOST at one',
      },
    );
  // A build may have taken minutes.
  edit = await checkEdit?.();
  await whileNoMaster(() => deliverMounts(client, binds.delivered, { progress: note }));
  await existing.importVolumes();
  await live?.beforeDeployment();
  await binds.record();
  await binds.recordHomes(true);
  const answer = await importAndDeploy(client, project.name, imports, flags, (id) => send(false, id));
  // The answer to the attempt that was applied has been lost.
  const result = answer.repeated ? { ...expected, changed: true } : answer;
  printAllWarnings(result.warnings.filter((one) => !(plan.endsHistory && result.endsHistory?.includes(one))));
  for (const { service } of result.steps.filter(({ imageHeld }) => imageHeld))
    note(
      `${service} keeps its image, but its tag names another; to switch, run compose update, or add --pull always or --build`,
    );
  printNotices(project.directory, draft, result.steps, isAtHome);
  if (flags.format === 'json') print(JSON.stringify({ ...result, ...existing.view, binds: binds.view }));
  else
    for (const step of result.steps)
      (flags.dependenciesOf === undefined ? print : note)(`${step.task} ${describeAction(step)}`);
  // Edits of a bind that has data already are merged only at its service's start.
  const unmerged = [...binds.undelivered, ...binds.view.map(({ volume }) => volume)];
  const leaveUnfinished = async (): Promise<void> => await live?.afterUnfinished(unmerged, since);
  if (flags.start === false) return await leaveUnfinished();
  const timeoutMs = flags.waitTimeout === undefined ? undefined : flags.waitTimeout * 1000;
  const isAttached = !flags.detach && !flags.wait;
  const restarted = result.steps.filter(({ action }) => action === 'restart').map(({ task }) => task);
  const names = [...draft.tasks.map(({ spec }) => spec.name), ...restarted];
  const start = async (): Promise<void> => {
    await waitForStack(client, project.name, names, {
      healthy: flags.wait === true,
      mayExit: isAttached,
      jobs: draft.tasks.flatMap(({ spec }) => requiredJobsOf(spec)),
      quietPull: flags.quietPull,
      sharesTerminal: stopsOnExit(flags),
      timeoutMs,
      steps: result.steps,
    });
    await binds.report();
    await live?.afterDeployment(binds.undelivered, since);
  };
  const untilStarted = (): Promise<void> =>
    onEarlyEnd(start(), isAttached && stopsOnExit(flags) ? [] : ['SIGINT', 'SIGTERM', 'SIGHUP'], leaveUnfinished);
  await (isAttached ? attach(client, project, { named, flags, untilStarted }) : untilStarted());
}

/** Runs `finish` if `work` fails, or before one of these signals ends the command. */
async function onEarlyEnd(
  work: Promise<unknown>,
  signals: NodeJS.Signals[],
  finish: () => Promise<void>,
): Promise<void> {
  const onSignal = (signal: NodeJS.Signals): void =>
    void finish().finally(() => process.exit(128 + constants.signals[signal]));
  for (const signal of signals) process.once(signal, onSignal);
  try {
    await work;
  } catch (error) {
    await finish();
    throw error;
  } finally {
    for (const signal of signals) process.off(signal, onSignal);
  }
}

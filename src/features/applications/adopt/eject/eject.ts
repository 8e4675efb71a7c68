import { stat } from 'node:fs/promises';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { ApiClient } from '#client/api-client.ts';
import { pollUntil } from '#driver/retry.ts';
import { type DataSetId, partsOfDataSet } from '#model/backups.ts';
import { type ErrorCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { confirm } from '#terminal/confirm.ts';
import { bytes, print, printWarnings } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import { loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import { requireLocalPeer, say, whileUnavailable, withJournal } from '../cli/local-move.ts';
import { nameOf } from '../docker/inventory.ts';
import type { SettleContext } from '../moves/context.ts';
import { withHint } from '../plan/find-project.ts';
import { readHostScripts } from '../plan/host-scripts.ts';
import { type ScriptLine, wordsIn } from '../plan/script-lines.ts';
import { isAbout } from '../plan/script-advice.ts';
import { listSharedFolders } from '../plan/shared-folders.ts';
import type { LocalPeer } from '../schemas.ts';
import { type KnownFolder, planFolderEject, planSharedFolders, prepareFolder } from './shared-folders.ts';
import { machineName } from '../plan/space.ts';
import { createProject, findOldContainers } from './create-project.ts';
import { foldersOf, isOnTopOfDisk, releaseFolders } from './live-folders.ts';
import { findCompose } from './docker-project.ts';
import { type EjectPlan, planEject } from './plan.ts';
import type { EjectLine, EjectMove } from './schemas.ts';
import { type EjectResult, settleEjection } from './settle.ts';
import { findTakenDirectories } from './taken-directories.ts';

/** Longer than the longest stop grace. */
const MOVE_MS = 660_000;

export interface EjectFlags {
  readonly file: readonly string[];
  readonly projectName?: string;
  readonly profile: readonly string[];
  readonly envFile: readonly string[];
  readonly leave: readonly string[];
  readonly start: boolean;
  readonly force?: boolean;
  readonly giveUpCopy?: boolean;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
  readonly format: string;
}

export async function eject(client: ApiClient, flags: EjectFlags): Promise<void> {
  const peer = await requireLocalPeer(client, 'eject');
  if ((await stat(peer.dataDir)).uid !== 0)
    throw new TaskOrgError('refused', 'eject needs a peer that runs as root, to keep the owners of files');
  const named = (await listSharedFolders(client)).find(({ name }) => name === flags.projectName);
  if (named !== undefined) return await ejectFolder(client, peer, named, flags);
  const tools = await loadProjectTools();
  const hint = "Docker needs the project's files: copy them here and run this in their folder, or name them with -f";
  const options = withHint(hint, () => tools.localOptions(flags));
  const { name } = withHint(hint, () => tools.loadProject(options));
  const isJson = flags.format === 'json';
  const run = async (ctx?: SettleContext, interrupted = new AbortController().signal): Promise<void> => {
    const adoption = await tools.fetchAdoption(client, name);
    if (adoption?.phase === 'ejected' && adoption.node === peer.id && !flags.force)
      return print(
        isJson
          ? JSON.stringify({ project: name, side: 'docker' })
          : `${name} is ejected already; docker compose up -d starts it`,
      );
    if (adoption?.phase === 'ejected' && !flags.force)
      throw new TaskOrgError(
        'refused',
        `${name} was ejected on ${await machineName(client, adoption.node)}, whose Docker may have newer data`,
        {
          hint: 'if that machine is gone for good, add --force to get the data as it was then',
        },
      );
    if (adoption !== undefined && adoption.phase !== 'adopted' && adoption.phase !== 'ejected')
      throw new TaskOrgError('refused', `the adoption of ${name} is not complete, so Docker has its data`, {
        hint: 'task-org adopt',
      });
    const loaded = tools.loadProject(tools.withAdoptedHome(options, adoption?.choices));
    printWarnings([...loaded.diagnostics.warnings]);
    const taken = await findTakenDirectories(loaded, adoption?.choices);
    const project = await tools.withStoredVolumes(client, tools.withChoices(loaded, adoption?.choices));
    const compose = {
      command: [...(await findCompose()), ...composeFlags(flags)],
      cwd: process.cwd(),
      env: composeEnvironment(adoption?.choices?.home),
    };
    const linked = adoption?.choices?.folderLinks?.map(({ folder }) => folder) ?? [];
    const old = await findOldContainers(project, peer.id);
    const planned = await planEject(client, project, flags, taken, peer.dataDir);
    const shared = await planSharedFolders(client, project, peer.id);
    const moves = await movesAway(client, name, planned.givenUp, peer.name);
    const plan = {
      ...planned,
      self: peer.id,
      warnings: [...planned.warnings, ...(await habitWarnings(client, project))],
    };
    printWarnings(plan.warnings);
    for (const line of describePlan(project, plan, old.map(nameOf), flags)) (isJson ? say : print)(escapeLine(line));
    const data = plan.copies.map(({ label, from }) => ({ destination: label, sizeBytes: from.sizeBytes }));
    const summary = { project: name, data, images: plan.images, warnings: plan.warnings };
    if (ctx === undefined) return isJson ? print(JSON.stringify(summary)) : undefined;
    await confirm(`Eject ${name}?`, flags.yes);
    for (const move of moves) await move(interrupted);
    await shared.mountMissing();
    const services = [...project.services.keys()];
    const folders = await foldersOf(client, name);
    const move: EjectMove = {
      kind: 'eject',
      step: 'copying',
      layout: plan.layout,
      services,
      copies: [],
      live: plan.live,
      givenUp: plan.givenUp,
      start: flags.start,
      compose,
      folders,
    };
    const images = plan.images.map(({ task, image }) => ({ task, image }));
    await follow(client, `/v1/stacks/${name}/ejection/images`, { images }, interrupted);
    const result = await carryOut(ctx, move, interrupted, async () => {
      await releaseFolders(client, folders.filter(isOnTopOfDisk));
      await createProject(ctx, project, plan, move, flags.envFile, interrupted);
    });
    if (isJson) print(JSON.stringify({ ...summary, ...result }));
    else for (const { label, path } of result.older) print(escapeLine(`the older files of ${label} are in ${path}`));
    if (result.failure !== undefined) throw notStarted(name, result);
    if (!isJson) print(`${name} ${flags.start ? 'runs under Docker' : 'is ready; docker compose up -d starts it'}`);
    say(
      `the cluster keeps its ${plan.live.length > 0 ? 'live copies and any ' : ''}backups; task-org compose -p ${name} down -v deletes them`,
    );
    await ejectUnusedFolders(client, peer, [...shared.folders.map((one) => one.name), ...linked], flags);
  };
  await (flags.dryRun ? run() : withJournal(client, peer, name, run));
}

/** Only the folder's own machine knows of the projects there that never left Docker, so elsewhere the user decides. */
async function ejectUnusedFolders(client: ApiClient, peer: LocalPeer, names: readonly string[], flags: EjectFlags) {
  for (const folder of (await listSharedFolders(client)).filter(({ name }) => names.includes(name)))
    if (folder.users.length === 0 && folder.node === peer.id) await ejectFolder(client, peer, folder, flags, true);
    else
      say(
        `the shared folder ${folder.name} stays in the cluster, and Docker uses it as a live folder; ` +
          (folder.users.length > 0
            ? `it is written back after the eject of ${folder.users.join(', ')}`
            : `task-org eject -p ${folder.name} writes it back here`),
      );
}

/** Replaces the live folder by a directory with its files. Docker's containers that use it stop for the last changes. */
async function ejectFolder(
  client: ApiClient,
  peer: LocalPeer,
  folder: KnownFolder,
  { force, giveUpCopy, dryRun, yes, format }: EjectFlags,
  isConfirmed = false,
): Promise<void> {
  const { name, users } = folder;
  if (users.length > 0 && !force)
    throw new TaskOrgError('refused', `the shared folder ${name} is in use by ${users.join(', ')}`, {
      hint: 'eject those first; add --force if they run only under the Docker of a machine that is gone',
    });
  await withJournal(client, peer, name, async (ctx, interrupted) => {
    const plan = await planFolderEject(client, folder, peer, giveUpCopy);
    const { directory } = plan;
    const moves = await movesAway(client, name, plan.move.givenUp ?? [], peer.name);
    say(`writing the shared folder ${name} (${bytes(plan.copy.from.sizeBytes)}) back to ${directory}`);
    if (dryRun) return;
    await confirm(`Eject ${name}?`, yes || isConfirmed);
    for (const move of moves) await move(interrupted);
    const result = await carryOut(ctx, plan.move, interrupted, () => prepareFolder(ctx, folder, plan));
    if (result.side === 'cluster') throw notStarted(name, result);
    if (format === 'json') print(JSON.stringify({ project: name, ...result }));
    for (const { label, path } of result.older) say(`the older files of ${label} are in ${path}`);
    say(
      `${directory} is an ordinary directory again; task-org compose -p ${name} down -v deletes the cluster's backups`,
    );
  });
}

/** Throws unless the volumes can do without this machine's copies. Returns the moves of those that are in use here. */
async function movesAway(client: ApiClient, stack: string, sets: readonly DataSetId[], self: string) {
  const moves: ((signal: AbortSignal) => Promise<void>)[] = [];
  for (const { taskName, slot } of sets.map(partsOfDataSet)) {
    const read = async () =>
      (await client.get<StackDetail>(`/v1/stacks/${stack}`)).tasks.find(({ name }) => name === taskName)?.slots[slot];
    const { primary, inSync = [], minCopies = 1 } = (await read())?.replication ?? {};
    const others = inSync.filter((node) => node !== self);
    const hint = `task-org why ${taskName}`;
    if (others.length < minCopies)
      throw new TaskOrgError('refused', `too few other machines have a copy of ${taskName} to give this one up`, {
        hint,
      });
    if (primary === self)
      moves.push(async (signal) => {
        say(`moving ${taskName} to ${others[0]}`);
        await client.json('POST', `/v1/tasks/${taskName}/move`, { slot, to: others[0] }, signal);
        const hasMoved = () => read().then((now) => now?.state === 'running' && now.replication?.primary === others[0]);
        if (!(await pollUntil(hasMoved, { everyMs: 250, timeoutMs: MOVE_MS, signal })))
          throw new TaskOrgError('timeout', `${taskName} does not run on ${others[0]}`, { hint });
      });
  }
  return moves;
}

/** Warns of data that Docker will not get, and of host scripts that still call task-org for this project. */
async function habitWarnings(client: ApiClient, project: Project): Promise<string[]> {
  const { name, services } = project;
  const { tasks = [] } = (await client.get<StackDetail>(`/v1/stacks/${name}`).catch(ignoreNotFound)) ?? {};
  const names = [...services].flatMap(([service, { container_name }]) => [
    `${name}-${service}`,
    container_name ?? `${name}-${service}-1`,
  ]);
  const isOwn = (line: ScriptLine): boolean =>
    /\scompose\s/.test(line.text)
      ? isAbout(line, project)
      : wordsIn(line.text, line.variables).some((word) => names.includes(word));
  return [
    ...tasks.flatMap(({ name: task, data }) =>
      data?.branches
        ? `writes that were set aside stay in the cluster; task-org volume branches ${task} lists them`
        : [],
    ),
    ...readHostScripts()
      .filter((line) => line.text.includes('task-org') && isOwn(line))
      .map(({ file, number, text }) => `${file}:${number} must use docker again: ${text}`),
  ];
}

/** Docker's settings and plugins must stay those of root, since the owner of `home` could replace them. */
function composeEnvironment(home: string | undefined): Record<string, string> {
  const own = { ...process.env } as Record<string, string>;
  return home === undefined ? own : { DOCKER_CONFIG: join(homedir(), '.docker'), ...own, HOME: home };
}

const composeFlags = ({ file, projectName, profile, envFile }: EjectFlags): string[] => [
  ...file.map((one) => `--file=${one}`),
  ...profile.map((one) => `--profile=${one}`),
  ...envFile.map((one) => `--env-file=${one}`),
  ...(projectName === undefined ? [] : [`--project-name=${projectName}`]),
];

const describePlan = (
  { name }: Project,
  { copies, images, givenUp }: EjectPlan,
  oldContainers: readonly string[],
  { start }: EjectFlags,
): string[] => [
  `${name} moves from the cluster to this machine's Docker.`,
  ...givenUp.map((set) => `  first delete this machine's copy of ${set}, which then runs elsewhere with one copy less`),
  ...copies.map(
    ({ label, from, to }) =>
      `  ${to.kind === 'path' && to.onlyMissing ? 'add missing files to' : 'write'} ${label} (${bytes(from.sizeBytes)})`,
  ),
  ...images.map(
    ({ image, formerAs }) =>
      `  use the image ${image}${formerAs ? `; the one that has this name now becomes ${formerAs}` : ''}`,
  ),
  ...(oldContainers.length > 0
    ? [`  replace the stopped containers ${oldContainers.join(', ')}; their volumes and files are kept`]
    : []),
  'Older files are moved aside. The stack runs during the copy, and stops for its last changes.',
  `Then it leaves the cluster, and ${start ? 'runs only on this machine, also its stopped services' : 'stays stopped'}.`,
];

async function carryOut(
  ctx: SettleContext,
  move: EjectMove,
  interrupted: AbortSignal,
  prepareDocker: () => Promise<void>,
): Promise<EjectResult> {
  const { stack } = ctx.journal;
  await ctx.journal.write(move);
  let failure: unknown;
  try {
    await prepareDocker();
    await follow(ctx.client, `/v1/stacks/${stack}/ejection/hand-over`, {}, interrupted);
  } catch (error) {
    failure = interrupted.reason ?? error;
  }
  const result = await whileUnavailable(() => settleEjection(ctx)).catch((error: unknown) => {
    say("this machine's peer completes or undoes the eject as soon as it can");
    throw failure ?? error;
  });
  if (result.side === 'docker' || failure === undefined) return result;
  say(`${stack} stays in the cluster`);
  throw failure;
}

/** Sends a request and shows its progress. The peer aborts the work if the connection ends. */
async function follow(client: ApiClient, route: string, body: object, signal: AbortSignal): Promise<void> {
  const input = await client.stream(
    'POST',
    route,
    { 'content-type': 'application/json' },
    JSON.stringify(body),
    signal,
  );
  const progress = showProgress(false);
  const lost = new TaskOrgError('unreachable', "this machine's peer has stopped", { hint: 'run task-org eject again' });
  let fetched = 0;
  try {
    for await (const json of createInterface({ input })) {
      const { text, bytes = 0, warnings = [], done, error } = JSON.parse(json) as EjectLine;
      if (text !== undefined) progress.step(text);
      fetched += bytes;
      progress.moved(fetched);
      if (warnings.length > 0) progress.end();
      printWarnings(warnings);
      if (error !== undefined)
        throw new TaskOrgError(error.code as ErrorCode, error.message, error.hint ? { hint: error.hint } : {});
      if (done) return;
    }
    throw lost;
  } catch (error) {
    throw error instanceof TaskOrgError ? error : lost;
  } finally {
    progress.end();
  }
}

const notStarted = (name: string, { side, failure }: EjectResult): TaskOrgError =>
  new TaskOrgError('refused', `Docker cannot run ${name}: ${failure}`, {
    hint:
      side === 'cluster'
        ? 'it stays in the cluster as before; correct this, and run task-org eject again'
        : 'it stays with Docker, which may have taken writes; see docker compose logs, correct this, and run docker compose up -d',
  });

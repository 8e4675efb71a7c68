import { isAbsolute, join } from 'node:path';
import type { FolderLink } from '#core/state/adoptions.ts';
import { isWithin, mayHoldData } from '#model/host-access.ts';
import { isDataPath } from '#model/host-paths.ts';
import { needOfTasks } from '#model/needs.ts';
import { quoteWord } from '#model/shell-words.ts';
import { isIngress } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { estimateLastPassMs, type TreeSize } from '../copy/mirror.ts';
import { type BindFate, staysOnHost } from './bind-fates.ts';
import { isAnonymous } from '../docker/inspection.ts';
import type { Plan } from './plan.ts';
import { folderTask } from './shared-folders.ts';
import { flagToSend, viewSpace } from './space.ts';
import { waitingServices } from './waiting.ts';
import { about, risksOf, scriptsOf } from './risks.ts';

// A plan as the user sees it. This is also what `--format json` prints.

/** The usual time to stop the containers, start the services and see them healthy. */
const STOP_AND_START_MS = 5000;

export interface MountView {
  readonly source: string;
  readonly services: readonly string[];
  readonly fate: 'replicated' | 'backed up' | 'not backed up' | 'copied' | 'shared' | 'pinned' | 'machine';
  readonly reason: string;
  /** Both numbers are null if the mount was not measured. */
  readonly files: number | null;
  readonly sizeBytes: number | null;
}

export type PlanView = Awaited<ReturnType<typeof viewPlan>>;

/** `program` is the command with which scripts call task-org. */
export async function viewPlan(plan: Plan, program: string) {
  const { name, prepared, copies, containers, request, allow, earlier } = plan;
  const sizes = copies.flatMap(({ size }) => size ?? []);
  const isRunning = containers.some(({ container }) => container.State.Running);
  const priority = Math.max(...prepared.draft.tasks.map(({ spec }) => spec.priority));
  const risks = await risksOf(plan);
  return {
    project: name,
    files: prepared.project.files,
    services: prepared.draft.tasks.flatMap(({ spec: { name: task, service, image } }) =>
      service === undefined
        ? []
        : {
            service,
            image,
            imageId: request.imageIds?.[service] ?? null,
            starts: !request.keepStopped?.includes(task),
          },
    ),
    mounts: [...plan.fates.map((fate) => viewBind(plan, fate)), ...viewVolumes(plan), ...viewFolders(plan)],
    ...(priority !== 0 && { priority }),
    ...(plan.choices.priority && plan.choices.priority !== priority && { overriddenPriority: plan.choices.priority }),
    waiting: waitingServices(
      prepared.draft.tasks.map(({ spec }) => spec),
      plan.folders.map(({ path }) => path),
      plan.machines.slice(1),
    ),
    downtimeSeconds: isRunning ? Math.ceil((STOP_AND_START_MS + estimateLastPassMs(sizes)) / 1000) : 0,
    memoryBytes: needOfTasks(plan.needs).memoryBytes,
    ...spaceOf(plan),
    allow,
    clusterData: earlier,
    /** The entries of `differences` that lose or break something. */
    risks,
    scripts: await scriptsOf(plan, program),
    differences: [...risks, ...(await differencesOf(plan))],
  };
}

function spaceOf({ name, machines, loads, fates, folders, prepared }: Plan) {
  const folderLoads = folders.flatMap((folder) =>
    folder.size ? { spec: folderTask(folder, machines).spec, bytes: folder.size.bytes, originalBytes: 0 } : [],
  );
  const serviceOf = (spec: TaskSpec): string =>
    spec.service ?? prepared.draft.tasks.find((one) => one.spec.group === spec.name)?.spec.service ?? spec.name;
  const { space, spaceAdvice } = viewSpace(machines, [...folderLoads, ...loads], serviceOf);
  for (const { bind, size } of fates.filter(({ lacksSpace }) => lacksSpace)) {
    const flag = flagToSend(machines, size?.bytes ?? 0);
    const next = flag ? `add ${flag}, which copies it to that machine first` : 'free some space or add a machine';
    spaceAdvice.push(`${shown(bind.storedAs)} stays on this machine for lack of space. To replicate it, ${next}.`);
  }
  for (const { spec, to } of loads.filter((load) => load.to !== undefined))
    spaceAdvice.push(
      `${serviceOf(spec)} starts on ${to?.name}. Its second copy waits for room, which task-org adopt --remove-originals ${name} makes here.`,
    );
  return { space, spaceAdvice };
}

const sizeFields = (size: TreeSize | undefined) => ({ files: size?.files ?? null, sizeBytes: size?.bytes ?? null });
const shown = (storedAs: string): string =>
  isAbsolute(storedAs) || (storedAs.startsWith('.') && /^\.\.?(\/|$)/.test(storedAs)) ? storedAs : `./${storedAs}`;

function dataFate({ prepared: { draft } }: Plan, volume: string): MountView['fate'] {
  const { task, backedUp, isData } = draft.holdings.find((one) => one.volume === volume) ?? {};
  if (!isData) return 'copied';
  if (!backedUp) return 'not backed up';
  return draft.tasks.some(({ spec }) => spec.name === task && spec.replication) ? 'replicated' : 'backed up';
}

const servicesWith = ({ prepared }: Plan, volume: string): string[] =>
  prepared.draft.tasks.flatMap(({ spec }) =>
    spec.service && spec.volumes.some(({ name }) => name === volume) ? spec.service : [],
  );

function viewBind(plan: Plan, { bind, as, reason, size }: BindFate): MountView {
  const { draft } = plan.prepared;
  const common = { source: shown(bind.storedAs), reason, ...sizeFields(size) };
  const link = plan.choices.folderLinks?.find((one) => !one.isVolume && one.source === bind.storedAs);
  if (link !== undefined) return { ...common, ...viewLink(plan, link) };
  const holdings = draft.holdings.filter(
    ({ path, adoptedFrom = path }) => adoptedFrom && isWithin(bind.path, adoptedFrom),
  );
  const { volume } = holdings.find(({ path, adoptedFrom = path }) => adoptedFrom === bind.path) ?? holdings[0] ?? {};
  if (!staysOnHost(as) && volume !== undefined)
    return { ...common, services: servicesWith(plan, volume), fate: dataFate(plan, volume) };
  const users = draft.tasks
    .map(({ spec }) => spec)
    .filter(({ binds }) => binds?.some(({ source }) => source === bind.path));
  const pins =
    (bind.isWritten ? isDataPath(bind.path) : mayHoldData(bind.path)) &&
    bind.kind !== 'special' &&
    users.some(({ onNodeLoss }) => onNodeLoss === 'wait');
  const fate = as === 'shared' ? as : pins || as === 'pinned' ? 'pinned' : bind.isOnNetwork ? 'shared' : 'machine';
  return { ...common, services: users.flatMap(({ service }) => service ?? []), fate };
}

/** A service that is tied to this machine binds the live folder, whose data is replicated all the same. */
function viewLink({ prepared, machines }: Plan, { hostPath }: FolderLink): Pick<MountView, 'services' | 'fate'> {
  const services = prepared.draft.tasks.flatMap(({ spec: { service, volumes, binds = [] } }) =>
    volumes.some(({ importedFrom }) => importedFrom === hostPath) || binds.some(({ source }) => source === hostPath)
      ? (service ?? [])
      : [],
  );
  return { services, fate: machines[0].canReplicate ? 'replicated' : 'backed up' };
}

/** The volumes that other projects use too, and the shared folders that are copied before the project. */
function viewFolders(plan: Plan): MountView[] {
  const links = plan.choices.folderLinks ?? [];
  const volumes = links.flatMap((link) =>
    link.isVolume
      ? {
          source: `volume ${link.source}`,
          ...viewLink(plan, link),
          reason: `in ${link.folder}, with other projects`,
          ...sizeFields(undefined),
        }
      : [],
  );
  const folders = plan.folders.flatMap(({ name, path, dockerVolume, size }) => {
    const link = links.find(({ folder }) => folder === name);
    const reason = `a new stack that holds ${dockerVolume === undefined ? path : `the volume ${dockerVolume}`}`;
    return link && size ? { source: name, ...viewLink(plan, link), reason, ...sizeFields(size) } : [];
  });
  return [...volumes, ...folders];
}

function viewVolumes(plan: Plan): MountView[] {
  const { tasks, holdings } = plan.prepared.draft;
  return plan.copies.flatMap(({ task, volume, dockerVolume, size, inContainer }) => {
    const { path, adoptedFrom, dockerName } = holdings.find((one) => one.task === task && one.volume === volume) ?? {};
    if ((path ?? adoptedFrom) !== undefined) return [];
    const target = tasks
      .flatMap(({ spec }) => (spec.service ? spec.volumes : []))
      .find(({ name }) => name === volume)?.path;
    const isNamed = dockerName !== undefined && !isAnonymous(dockerVolume);
    return {
      source: isNamed ? `volume ${dockerName}` : `anonymous volume at ${target}`,
      services: servicesWith(plan, volume),
      fate: dataFate(plan, volume),
      reason: inContainer
        ? 'from the container itself; eject needs a named volume there'
        : dockerVolume === undefined
          ? 'Docker has no such volume, so it starts empty'
          : '',
      ...sizeFields(size),
    };
  });
}

/** Returns `task-org compose` with the options that select this project from within its directory. */
async function composeCommand({ name, options, prepared: { project } }: Plan): Promise<string> {
  const { loadProject, unlessInvalid } = await loadProjectTools();
  const usual = unlessInvalid(() =>
    loadProject({ ...options, cwd: project.directory, files: [], name: undefined, directory: undefined }),
  );
  const words = [
    ...(usual?.name === name ? [] : ['-p', name]),
    ...(usual?.files.join() === project.files.join() ? [] : project.files.flatMap((file) => ['-f', file])),
    ...(options.envFiles ?? []).flatMap((file) =>
      file === join(project.directory, '.env') ? [] : ['--env-file', file],
    ),
  ];
  return ['task-org compose', ...words.map(quoteWord)].join(' ');
}

/** Merges a warning that repeats for one key, such as `:z` on each mount, into one line, so that other warnings stay visible. */
export const foldByKey = (lines: Iterable<string>): string[] =>
  [...Map.groupBy(lines, (line) => line.replace(/^\S+: \S+\./, '')).values()].flatMap((same) =>
    same.length > 3 ? `${same[0]}; likewise in ${same.length - 1} more places` : same,
  );

async function differencesOf(plan: Plan): Promise<string[]> {
  const { describeNotices } = await loadProjectTools();
  const { prepared, fates, machines } = plan;
  const { project, draft } = prepared;
  const specs = draft.tasks.map(({ spec }) => spec);
  const folders = fates.filter(({ as }) => as === 'replicated').map(({ bind }) => bind);
  const hasData = draft.holdings.some(({ backedUp }) => backedUp);
  return [
    `use ${await composeCommand(plan)} in place of docker compose, which would start the services twice`,
    'check your other jobs yourself: adopt finds only the names and paths that are written in cron jobs, units and their scripts',
    ...about(
      folders.map(({ storedAs }) => shown(storedAs)),
      'goes on showing the present files, wherever its service runs; deleting them there deletes the data',
    ),
    ...about(
      plan.orphans.map(({ container }) => container.Name.slice(1)),
      'not in the Compose file, so it stays under Docker',
    ),
    ...about(
      specs.filter(({ ports }) => ports.some(isIngress)).map(({ service }) => service),
      'published ports answer on every machine of this LAN, and must be free there',
    ),
    ...about(
      [...project.services].flatMap(([name, { pull_policy: policy = 'missing' }]) =>
        ['missing', 'if_not_present', 'never'].includes(policy) ? [] : name,
      ),
      'keeps its image only until the next up, because of its pull_policy',
    ),
    ...about(
      plan.sharedNetworks,
      "names work between Docker's containers and the services, but their addresses change, and a proxy that reads Docker's labels does not see the services",
    ),
    ...describeNotices(
      draft,
      specs.map(({ name }) => name),
    ),
    ...(hasData && !machines[0]?.canReplicate
      ? ['this machine cannot replicate volumes (see task-org doctor), so services with data wait for it if it fails']
      : []),
    ...(hasData && machines.length === 1
      ? ['this is the only machine; the data gets its copies when others join']
      : []),
    ...foldByKey(project.diagnostics.warnings),
    ...plan.preview.warnings,
  ].filter((line, i, all) => all.indexOf(line) === i);
}

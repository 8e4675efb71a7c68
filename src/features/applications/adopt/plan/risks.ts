import { nameBeforeAdoption } from '#adapters/docker/container-naming.ts';
import { dockerNameOf } from '#model/container-name.ts';
import { sqliteFiles } from '#model/databases.ts';
import { overlaps } from '#model/host-paths.ts';
import { formatBytes } from '#model/human-units.ts';
import { looksLikeData } from '#model/own-files.ts';
import { quoteWord } from '#model/shell-words.ts';
import { shortList } from '#model/short-list.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import { holdsSqliteWithoutWal } from '#features/data/live-folders/client.ts';
import { findOwnFiles } from '../docker/container-files.ts';
import type { ServiceContainer } from '../docker/inventory.ts';
import { absentDisks } from '../eject/disks.ts';
import { takenFrom } from './copies.ts';
import { flushSetting } from './flushing.ts';
import { readHostScripts, withRealPaths } from './host-scripts.ts';
import type { Plan } from './plan.ts';
import { adviseScripts, type ScriptAdvice } from './script-advice.ts';

// What an adoption would lose or break.

const MAX_PLACES = 5;
const MAX_NAMES = 3;
/** A container that has restarted and has run for less than this counts as crashing. */
const STEADY_MS = 10_000;

export const about = (subjects: readonly (string | undefined)[], text: string): string[] =>
  subjects.length === 0 ? [] : [`${[...new Set(subjects)].join(', ')}: ${text}`];

export async function risksOf(plan: Plan): Promise<string[]> {
  const { name, containers, generated, prepared } = plan;
  const specs = prepared.draft.tasks.map(({ spec }) => spec);
  const lines = [
    ...(plan.dockerOn === undefined
      ? []
      : [
          `Docker on ${plan.dockerOn} has NEWER DATA of ${name}, which stays behind; stop the project there, or it runs twice`,
        ]),
    ...(containers.length === 0
      ? [`Docker has no containers of ${name} here; check that this is the machine with its data`]
      : []),
  ];
  for (const one of containers) lines.push(...(await describeOwnFiles(plan, one)));
  for (const one of containers) {
    const { service, container, isImageGone } = one;
    const spec = specs.find((other) => other.service === service);
    const setting = spec?.volumes.some(({ readOnly }) => !readOnly) ? flushSetting(container) : undefined;
    const texts = [
      describeCrash(container),
      isImageGone &&
        `Docker no longer has the image that it runs, so it starts with what ${container.Config.Image} is now`,
      setting &&
        `by default it does not flush its writes, so a power cut loses the latest; to prevent that, ${setting}`,
    ];
    lines.push(...texts.flatMap((text) => (text ? `${service}: ${text}` : [])));
  }
  return [
    ...new Set([
      ...lines,
      ...about(
        await placesWithSqlite(plan),
        'by default SQLite does not flush the end of a commit, so a power cut can undo the last one, as under Docker; to prevent that, use journal_mode=WAL with synchronous=FULL',
      ),
      ...describeSharing(plan),
      ...about(plan.joiners, `uses the network of a container of ${name}, and has none until you adopt it too`),
      ...(generated?.differences ?? []),
    ]),
  ];
}

/** A file in a container is judged by its name alone. */
async function placesWithSqlite({ copies }: Plan): Promise<string[]> {
  const places: string[] = [];
  for (const { source, dockerVolume, inContainer } of copies) {
    if (source && holdsSqliteWithoutWal(source)) places.push(dockerVolume ?? source);
    if (inContainer === undefined) continue;
    const own = (await findOwnFiles(inContainer.id)).flatMap(({ files }) => files);
    if (own.some((file) => file.startsWith(`${inContainer.path}/`) && /\.(db|sqlite3?)$/.test(file)))
      places.push(inContainer.path);
  }
  return places;
}

export function describeCrash(
  { State, RestartCount }: ServiceContainer['container'],
  nowMs = Date.now(),
): string | undefined {
  if (State.Restarting || (State.Running && RestartCount > 1 && nowMs - Date.parse(State.StartedAt) < STEADY_MS))
    return 'it keeps crashing under Docker already, which would undo the adoption; correct that, or stop it first';
  if (State.Running) return State.Health?.Status === 'unhealthy' ? 'it is unhealthy under Docker already' : undefined;
  // An exit code of 128 or more comes from a signal, as after an ordinary stop.
  return State.OOMKilled || (State.ExitCode > 0 && State.ExitCode < 128)
    ? `it has failed under Docker already, with exit code ${State.ExitCode}`
    : undefined;
}

/** The files go along, so only those that a failover would miss are named. A bound database's journal moves into its volume. */
async function describeOwnFiles({ copies }: Plan, one: ServiceContainer): Promise<string[]> {
  const { service, container, isImageGone } = one;
  const journals = container.Mounts.flatMap(({ Destination }) => sqliteFiles(Destination));
  const taken = [...takenFrom(copies, container.Id), ...(isImageGone ? [] : journals)];
  const places = (container.SizeRw === 0 ? [] : await findOwnFiles(container.Id, taken))
    .filter(({ files }) => isImageGone || files.some(looksLikeData))
    .sort((a, b) => Number(b.kind === 'new') - Number(a.kind === 'new') || b.files.length - a.files.length);
  const loss = isImageGone ? 'the service starts without that' : 'that goes along, but not in a failover';
  const lines = places.slice(0, MAX_PLACES).map(({ path, kind, files }) => {
    const flag = `--volume ${quoteWord(`${service}:${path}`)} protects the directory`;
    const remedy = {
      new: flag,
      mixed: `${flag}, and then hides later images' files there`,
      file: 'copy it out with docker cp, and bind it',
    }[kind];
    return `${service}: only the container has ${shortList(files, MAX_NAMES)}; ${loss}; if it is needed, ${remedy}`;
  });
  const rest = places.slice(MAX_PLACES).length;
  const size = formatBytes(container.SizeRw ?? 0);
  return rest === 0
    ? lines
    : [
        ...lines,
        `${service}: likewise in ${rest} more places (${size} in all); docker diff ${container.Name.slice(1)} lists them`,
      ];
}

function describeSharing({ copies, others }: Plan): string[] {
  const sources = copies.flatMap(({ source }) => source ?? []);
  const volumes = copies.flatMap(({ source, dockerVolume }) => (dockerVolume && source) || []);
  const stale = others.filter(
    ({ realPath, isMoved }) => realPath.length > 1 && !isMoved && volumes.some((source) => overlaps(source, realPath)),
  );
  return [
    ...about(
      stale.map(({ who }) => who),
      "mounts a volume of the project or Docker's folder of volumes, and will see only the old files there",
    ),
    ...about(
      sources.flatMap((source) => absentDisks(source)),
      '/etc/fstab has a disk there that is not mounted, so its files are not copied',
    ),
    ...about(
      sources.filter((source) => mayHangAt(source)),
      'it is on a share or a FUSE file system, where the peer cannot notice later changes; if others write there, give it the kind pinned',
    ),
  ];
}

/** `program` is the command with which scripts call task-org. */
export async function scriptsOf(plan: Plan, program: string): Promise<ScriptAdvice[]> {
  const { name, containers, copies, prepared, request } = plan;
  const specs = prepared.draft.tasks.map(({ spec }) => spec);
  const data = copies.flatMap(({ source: path, task, volume, dockerVolume }) => {
    // A folder goes on showing the present files.
    if (path === undefined || dockerVolume === undefined) return [];
    const [place = 'SERVICE:PATH'] = specs.flatMap(({ service, volumes }) =>
      volumes.flatMap((one) =>
        service && one.name === volume && (one.subPath ?? SEED_CONTENT) === SEED_CONTENT
          ? `${service}:${one.path}`
          : [],
      ),
    );
    return {
      path,
      dockerVolume,
      place,
      inBackup: `${task}:volume/${volume}`,
      isStopped: request.keepStopped?.includes(task) === true,
    };
  });
  const named = containers.flatMap(({ service, container }) => {
    const spec = specs.find((one) => one.service === service);
    if (spec === undefined) return [];
    const given = nameBeforeAdoption(container.Name.slice(1));
    return { name: given, service, task: spec.name, keepsName: dockerNameOf(spec) === given };
  });
  return adviseScripts(await withRealPaths(readHostScripts()), {
    name,
    directory: prepared.project.directory,
    program,
    containers: named,
    folders: [
      ...copies.flatMap(({ source, dockerVolume }) => (dockerVolume === undefined && source) || []),
      ...new Set(plan.choices.folderLinks?.map(({ hostPath }) => hostPath)),
    ],
    data,
  });
}

import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import { note } from '#terminal/output.ts';
import { noteUndo } from '#terminal/replaced-data.ts';
import {
  type EngineFindings,
  expectCopyable,
  expectImportable,
  type FoundVolume,
  hasChangedSince,
  hasImportRoute,
  importVolumes,
  inspectEngine,
} from '#features/data/project-volumes/client.ts';
import type { Project } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import type { StackDraft } from '../translate/stack.ts';
import type { BindImport } from './import-binds.ts';
import { otherNames } from './other-names.ts';
import { whileNoMaster } from './retry.ts';
import { checkForUp, isStrict, type UpFlags } from './up-flags.ts';
import { printAllWarnings } from './up-plan.ts';

// Finds a project's existing data for `up`, in the local engine or in the cluster under another name.

interface Deployment {
  readonly project: Project;
  readonly draft: StackDraft;
  readonly imports: readonly BindImport[];
  readonly plan: Pick<DeployView, 'steps' | 'leftData' | 'importable'>;
  /** The command names the project with `-p`, as for a second instance. */
  readonly isNamed: boolean;
  /** The relative binds that are not delivered. */
  readonly withheld: readonly string[];
}

/**
 * Prints warnings and, except in a plain dry run, throws if data cannot be copied. `leavesData` is true if a service would start
 * without some data, which needs the owner's consent. Only `importVolumes` changes anything.
 */
export async function findExistingData(
  client: ApiClient,
  { project, draft, imports, plan, withheld, isNamed }: Deployment,
  flags: UpFlags,
) {
  const isRequired = flags.importVolumes === true;
  const isCreating = plan.steps.some(({ action }) => action === 'create');
  const paths = imports.map(({ path }) => path);
  const engine = await whileNoMaster(() => inspectEngine(client, project.name, draft, { isRequired, paths }));
  const names = isCreating ? await warnOfOtherNames(client, project) : [];
  // The lookups above treat an unreachable peer as one without data, which is safe only in a dry run.
  if (isStrict(flags) && client.failure !== undefined) throw client.failure;
  // Docker would mount these. After an adoption, its files are older than the data that the stack has had.
  const importable = client.isLocal && project.choices === undefined ? (plan.importable ?? []) : [];
  const isWanted = ({ name, content }: FoundVolume): boolean =>
    isRequired || (importable.includes(name) && content === 'files');
  const volumes = (engine?.volumes ?? []).filter(
    (one) => isWanted(one) && one.use?.isBackedUp && hasImportRoute(one) && (flags.replaceVolumes || !one.use.hasData),
  );
  const isMovingIn = isRequired || Boolean(engine?.containers.length);
  const skipped = isMovingIn ? (engine?.volumes ?? []).filter((one) => !volumes.includes(one)) : [];
  const isNewer = new Map<FoundVolume, boolean | undefined>();
  for (const one of skipped) isNewer.set(one, await hasUnimportedData(one));
  const isReported = ({ name }: FoundVolume): boolean =>
    plan.leftData?.some(({ dockerVolume }) => dockerVolume === name) === true;
  const left = engine?.volumes.filter((one) => isNewer.get(one) !== false && !isReported(one)) ?? [];
  const named = engine && { ...engine, volumes: left };
  // `adopt` leaves Docker's containers and volumes on purpose, and has a command that removes them.
  const isRetired =
    project.choices !== undefined &&
    !isRequired &&
    !engine?.containers.some(({ isRunning, restart }) => isRunning || restart === 'always');
  const leftData = [
    ...(plan.leftData ?? []).flatMap(({ message, dockerVolume }) =>
      volumes.some(({ name }) => name === dockerVolume) ? [] : message,
    ),
    ...(isCreating && !isRequired && !isRetired ? await describeNewerVolumes(engine?.volumes ?? []) : []),
  ];
  printAllWarnings(leftData);
  printAllWarnings(named === undefined || isRetired ? [] : engineWarnings(named, volumes, isRequired, isCreating));
  for (const { dockerName, task } of isRequired ? draft.holdings : [])
    if (dockerName && !engine?.volumes.some(({ name }) => name === dockerName))
      note(`${dockerName}: no such Docker volume, so nothing is imported into ${task}`);
  for (const one of volumes)
    note(
      `${flags.dryRun ? 'would import' : 'importing'} ${label(one)}${one.use?.hasData ? ", over the cluster's" : ''}`,
    );
  await checkForUp(flags, async () => {
    const unimported = skipped.filter((one) => isNewer.get(one));
    if (isRequired) expectWhole(unimported, volumes.length > 0 || engine?.containers.length ? withheld : []);
    expectImportable(volumes);
    const copied = [...paths, ...volumes.map(({ directory }) => directory)];
    await expectCopyable(client, { ...draft, project: project.name }, copied, engine?.writers ?? []);
  });
  // Under Docker, a second instance has volumes of its own, but the same folders.
  const isSeparate = isNamed && !draft.holdings.some(({ path, isData }) => path !== undefined && isData);
  return {
    view: { engine: engine ?? null, otherNames: names },
    leavesData: leftData.length > 0 || (names.length > 0 && !isSeparate),
    importVolumes: async (): Promise<void> => noteUndo(await importVolumes(client, volumes, note)),
  };
}

export async function warnOfOtherNames(client: ApiClient, project: Project): Promise<string[]> {
  const names = await whileNoMaster(() => otherNames(client, project));
  for (const name of names)
    printAllWarnings([
      `${project.name} would start without the data that the cluster has of this project under the name ${name}; to use that: task-org compose -p ${name} up, or set name: ${name} in the Compose file`,
    ]);
  return names;
}

/** Tells whether Docker's volume has data that the cluster's volume never received. Returns undefined if unknown. */
async function hasUnimportedData({ use, content, directory }: FoundVolume): Promise<boolean | undefined> {
  if (!use?.hasData || !use.isBackedUp || use.importedAt === undefined || content !== 'files') return undefined;
  // A running container may remove files meanwhile.
  return await hasChangedSince(Buffer.from(directory), use.importedAt).catch(() => undefined);
}

/** The project has run under Docker again since its volumes were imported. */
async function describeNewerVolumes(volumes: readonly FoundVolume[]): Promise<string[]> {
  const lines: string[] = [];
  for (const one of volumes)
    if (one.use?.importedAt && (await hasUnimportedData(one)))
      lines.push(
        `${label(one)} has changed since its import, and ${one.use.task} would start on the cluster's copy; to use Docker's, add --replace-volumes`,
      );
  return lines;
}

/** An import must not start the services on some of Docker's data and some of the cluster's. */
function expectWhole(skipped: readonly FoundVolume[], withheld: readonly string[]): void {
  const [names, paths] = [[...skipped.map(label), ...withheld], withheld.map(quoteWord)];
  if (names.length === 0) return;
  const flags = ['--replace-volumes', ...paths.map((path) => `--use-project ${path}`)].join(' ');
  throw new TaskOrgError('refused', `nothing was imported: the cluster has other data in ${names.join(', ')}`, {
    hint: `to continue with Docker's data, add ${flags}, which keeps the cluster's; to continue with the cluster's, leave out the import`,
  });
}

const label = ({ name, isAnonymous, use }: FoundVolume): string =>
  isAnonymous
    ? `Docker's anonymous volume ${name.slice(0, 12)}${use ? ` of ${use.task}` : ''}`
    : `Docker's volume ${name}`;

/** Harmless leftovers are reported only while the project moves in, so that a routine `up` is quiet. */
function engineWarnings(
  { containers, networks, volumes, writers }: EngineFindings,
  imported: readonly FoundVolume[],
  isImport: boolean,
  isCreating: boolean,
): string[] {
  const isMovingIn = containers.length > 0 || isImport;
  const isNew = isMovingIn || isCreating;
  const whyLeft = ({ use }: FoundVolume): string | false => {
    if (use === undefined) return isNew && 'none of these services mounts it';
    if (!use.isBackedUp) return isNew && `${use.task} is not backed up, so it starts without that data`;
    if (use.hasData)
      return isMovingIn && "the cluster has this volume; if Docker's data is the right one, use up --replace-volumes";
    if (isImport) return 'a limited token cannot import it';
    return `${use.task} starts without that data; use up --import-volumes, or --replace-volumes once it is deployed`;
  };
  const advise = (problem: string, command: string, names: readonly string[]): string[] =>
    names.length === 0 ? [] : [`${problem}: docker ${command} ${names.map(quoteWord).join(' ')}`];
  const where = (applies: (one: EngineFindings['containers'][number]) => boolean) =>
    containers.filter(applies).map(({ name }) => name);
  return [
    ...advise(
      'Docker still runs this project, with its ports and data; move it in with task-org adopt, or stop it',
      'stop',
      where((one) => one.isRunning),
    ),
    ...advise(
      "a reboot would start Docker's containers again, beside the cluster's; prevent that",
      'update --restart=no',
      where((one) => one.restart === 'always'),
    ),
    ...advise(
      'Docker has stopped containers of this project; once their volumes are imported, remove them',
      'rm',
      where((one) => !one.isRunning),
    ),
    ...advise(
      "the cluster does not use Docker's networks of this project; once they are unused, remove them",
      'network rm',
      isNew ? networks : [],
    ),
    ...writers.flatMap(({ path, container, isAbove }) => {
      if (!isAbove) return `the container ${container} can write to ${path}, so that cannot be copied while it runs`;
      return isNew
        ? `the container ${container} mounts a directory above ${path}; a copy fails if it writes there meanwhile`
        : [];
    }),
    ...volumes.flatMap((volume) => {
      const why = !imported.includes(volume) && volume.content !== 'empty' && whyLeft(volume);
      return why ? `${label(volume)} is not imported: ${why}` : [];
    }),
  ];
}

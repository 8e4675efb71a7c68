import { randomBytes } from 'node:crypto';
import { relative, resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { quoteWord } from '#model/shell-words.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { ask } from '#terminal/confirm.ts';
import { note, printWarnings } from '#terminal/output.ts';
import {
  chooseForBind,
  deliveryReports,
  type PreparedMounts,
  previewBind,
  projectVolumes,
  recordHomes,
} from '#features/data/project-volumes/client.ts';
import type { Choice, FileList, Summary } from '#features/data/project-volumes/core.ts';
import { isLiveSeed } from '#features/data/project-volumes/document.ts';
import { whileNoMaster } from './retry.ts';
import type { UpFlags } from './up-flags.ts';

// Shows what delivering a project's relative binds would delete or overwrite, and passes on the user's choices.

const QUIET_MS = 3000;
const REASONS = {
  conflict: 'the application and the project changed the same files',
  deletions: 'it would delete files that may be data',
  restored: 'the mount was restored from a backup',
  older: 'this copy of the project is older than the delivered one',
};

export interface PlannedBind {
  /** The path is relative to the working directory. */
  readonly path: string;
  readonly volume: string;
  readonly seed: string;
  readonly writable: boolean;
  readonly choice: Choice;
  readonly id: string;
  /** The change is absent if the peer could not compute it. */
  readonly change?: (Summary & { readonly presentSeed: string }) | undefined;
}

/** `command` is the one that takes the user's choice, and `replaced` is what `--use-project` replaces. */
export function describeDelivery(
  path: string,
  summary: Summary,
  isPlanOnly = false,
  command = 'up',
  replaced = 'the whole mount',
): string[] {
  const { withheld, deleted, overwritten, conflicts } = summary;
  const list = (verb: string, { count, sizeBytes, paths }: FileList): string[] => {
    const names = [...paths.map((name) => name || path), ...(count > paths.length ? ['...'] : [])].join(', ');
    return count === 0
      ? []
      : [`${path}: ${verb} ${count} file${count > 1 ? 's' : ''} (${formatBytes(sizeBytes)}): ${names}`];
  };
  const tense = (verb: string): string => (withheld || isPlanOnly ? `would ${verb}` : `${verb}s`);
  const lists = [...list(tense('delete'), deleted), ...list(tense('overwrite'), overwritten)];
  if (withheld === undefined) return lists;
  const word = quoteWord(path);
  const deliver =
    withheld === 'conflict' ? `--use-project ${word} to replace ${replaced}` : '--delete-files to deliver it';
  return [
    `warning: ${path}: nothing is delivered, because ${REASONS[withheld]}`,
    ...list('conflicts in', conflicts),
    ...lists,
    `${path}: run task-org ${command} with ${deliver}, or with --use-cluster ${word} to keep the mount as it is`,
  ];
}

const describeLive = (path: string, isLive = false): string[] => [
  `warning: ${path}: nothing is delivered, because the cluster has the data of this live folder`,
  ...(isLive ? [] : [`${path}: to make it an ordinary bind, run task-org up with --use-cluster ${quoteWord(path)}`]),
];

/** Returns false if the peer is unreachable, because a dry run must work without one. */
const hasData = (client: ApiClient, project: string, volume: string): Promise<boolean> =>
  whileNoMaster(() => projectVolumes(client, project)).then(
    (volumes) => volumes.includes(volume),
    (error: unknown) => (hasCode(error, 'unreachable') ? false : Promise.reject(error)),
  );

/** Returns the line with the undo command, or no line if nothing was deleted or overwritten. */
export const describeUndo = (path: string, summary: Summary, project: string, volume: string, id: string): string[] =>
  summary.withheld || summary.deleted.count + summary.overwritten.count === 0
    ? []
    : [`${path}: to undo this: task-org compose -p ${project} restore-files ${volume} ${id}`];

const shownPath = (path: string): string => (relative('.', path) || '.').replace(/^(?!\.\.?(\/|$))/, './');

function choicesOf(paths: readonly string[], flags: UpFlags): Map<string, Choice> {
  const choices = new Map<string, Choice>();
  for (const choice of ['use-project', 'use-cluster'] as const)
    for (const given of (choice === 'use-project' ? flags.useProject : flags.useCluster) ?? []) {
      if (!paths.includes(resolve(given)))
        throw new TaskOrgError('invalid_input', `--${choice}: ${given} is not a relative bind of these services`, {
          hint: `their binds: ${paths.map(shownPath).join(', ') || 'none'}`,
        });
      if ((choices.get(resolve(given)) ?? choice) !== choice)
        throw new TaskOrgError('invalid_input', `${given} has both --use-project and --use-cluster; remove one`);
      choices.set(resolve(given), choice);
    }
  return choices;
}

/**
 * Prints the plan on standard error, and changes nothing. At a terminal it asks before a risky delivery, except in a dry
 * run. `untouched` names the tasks that keep their spec.
 */
export async function planBinds(
  client: ApiClient,
  mounts: PreparedMounts,
  flags: UpFlags = {},
  untouched: readonly string[] = [],
) {
  const { project, holdings, manifests } = mounts;
  const seeded = holdings.flatMap(({ path, seed, ...rest }) =>
    path && seed && !untouched.includes(rest.task) ? { ...rest, path, seed } : [],
  );
  const own = [...new Map(seeded.map((one) => [one.volume, one])).values()];
  const choices = choicesOf(
    own.map(({ path }) => path),
    flags,
  );
  const printed = new Set<string>();
  const show = (lines: readonly string[]): void => {
    for (const line of lines) if (printed.size < printed.add(line).size) note(escapeLine(line));
  };
  const binds: PlannedBind[] = [];
  // A withheld bind keeps its present seed, so nothing is uploaded or restarted for it.
  const kept = new Map<string, string>();
  for (const { path: source, volume, seed, isData: writable, isLive } of own) {
    const path = shownPath(source);
    const files = [...(manifests.get(source) ?? [])];
    const preview = (choice: Choice) =>
      whileNoMaster(() => previewBind(client, project, volume, { seed, writable, choice, files })).catch((error) => {
        // A dry run works without a peer, and with a limited token.
        if (!hasCode(error, 'unreachable', 'forbidden'))
          printWarnings([`${path}: cannot show what would change: ${toTaskOrgError(error).message}`]);
        return undefined;
      });
    let choice = choices.get(source) ?? (flags.deleteFiles ? 'delete-files' : 'merge');
    const progress = setTimeout(show, QUIET_MS, [`${path}: comparing its files with the cluster's`]);
    let answer = await preview(choice).finally(() => clearTimeout(progress));
    if (flags.ignoresTimes && answer?.change?.withheld === 'older') answer = await preview((choice = 'delete-files'));
    const { change } = answer ?? {};
    const wasLive = writable && (answer?.wasLive || isLiveSeed(change?.presentSeed));
    if (
      (isLive || wasLive) &&
      !choices.has(source) &&
      (change || !answer) &&
      (await hasData(client, project, volume))
    ) {
      // The manifest includes the directory itself.
      const hasFiles = files.length > 1;
      // The seed cannot be the base of a merge, because users have changed the volume through the live folder.
      if (change && wasLive) {
        if (hasFiles) show(describeLive(path, isLive));
        kept.set(volume, change.presentSeed);
        continue;
      }
      // An ordinary bind becomes live. Its last edits are merged only if that deletes nothing.
      if (!hasFiles || !change || change.withheld || change.deleted.count > 0) {
        choice = 'use-cluster';
        answer = answer && (await preview(choice));
      }
    }
    if (answer?.change)
      show(describeDelivery(path, answer.change, flags.dryRun, flags.isEdit ? 'compose update --files' : 'up'));
    const mayAsk =
      process.stdin.isTTY && !flags.dryRun && ['deletions', 'older'].includes(answer?.change?.withheld ?? '');
    if (mayAsk && /^y(es)?$/i.test(await ask(`Deliver ${path} anyway? [y/N] `))) {
      choice = 'delete-files';
      answer = await preview(choice);
    }
    if (answer === undefined || answer.change || choice === 'use-project')
      binds.push({ path, volume, seed, writable, choice, id: randomBytes(6).toString('hex'), change: answer?.change });
  }
  for (const { volume, writable, choice, change } of binds)
    if (change && (change.withheld || (!writable && choice === 'use-cluster'))) kept.set(volume, change.presentSeed);
  const delivered = {
    ...mounts,
    holdings: holdings.map(({ seed, ...rest }) => ({ ...rest, ...(seed && !kept.has(rest.volume) && { seed }) })),
  };
  return {
    /** These mounts are to be uploaded. */
    delivered,
    /** The volumes that do not get the project's files. */
    undelivered: [
      ...kept.keys(),
      ...binds.flatMap(({ choice, volume }) => (choice === 'use-cluster' ? volume : [])),
      ...holdings.flatMap(({ task, volume }) => (untouched.includes(task) ? volume : [])),
    ],
    /** By volume: the present seeds of the binds that keep them. */
    keptSeeds: kept,
    view: binds.flatMap(({ path, volume, change }) => (change ? { path, volume, ...change } : [])),
    withKeptSeeds: (task: unknown): unknown => {
      const { volumes } = (task ?? {}) as { readonly volumes?: readonly { name: string; seed?: string }[] };
      const own = volumes?.map((one) => (one.seed ? { ...one, seed: kept.get(one.name) ?? one.seed } : one));
      return own ? { ...(task as object), volumes: own } : task;
    },
    /** Records the choices. Call this after the upload, just before the tasks are changed. */
    record: async (): Promise<void> => {
      for (const { path, volume, seed, writable, choice, id, change } of binds.filter(
        ({ volume }) => !kept.has(volume),
      )) {
        const isCopy = !writable && choice !== 'use-project';
        const { isRecorded } = await whileNoMaster(() => chooseForBind(client, project, volume, { seed, choice, id }));
        if (isRecorded && change && (!isCopy || change.deleted.count > 0))
          show(describeUndo(path, change, project, volume, isCopy ? change.presentSeed.slice(-32) : id));
      }
    },
    /** Makes this deployment the source of the read-only binds. With `isFollowed`, a local peer delivers their later edits. */
    recordHomes: async (isFollowed: boolean): Promise<void> => {
      const read = own.filter(({ isData, path }) => !isData && manifests.has(path));
      const homes = read.map(({ volume, seed, path }) => ({
        volume,
        seed: kept.get(volume) ?? seed,
        ...(choices.get(path) === 'use-cluster' && { skipped: seed }),
        ...(isFollowed && { path }),
      }));
      await whileNoMaster(() => recordHomes(client, project, homes));
    },
    /** Prints the deliveries that differed from the plan, and fails the command if edits were withheld. Call this after the tasks have started. */
    report: async (): Promise<void> => {
      const reports = await deliveryReports(client, delivered);
      if (binds.some(({ change }) => change?.withheld) || reports.some(({ delivery }) => delivery.withheld))
        process.exitCode = 1;
      for (const { volume, path, delivery } of reports)
        if (delivery.withheld || binds.some(({ id }) => id === delivery.id)) {
          show(describeDelivery(shownPath(path), delivery));
          show(describeUndo(shownPath(path), delivery, project, volume, delivery.id));
        }
    },
  };
}

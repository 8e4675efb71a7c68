import { digestOf } from '#core/state/stable.ts';
import { eventsOf } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { pausedUpdate } from '#features/applications/stack-updates/core.ts';
import { type Deployed, fitted, GIT_LIMITS, type Link } from '../model.ts';
import { hasServices, linksOf, policyOf, revisionOf, runsFromGit } from './link-state.ts';

// Decides what becomes of a stack once its files in git have been compared with the cluster.

export interface Comparison {
  /** What the link would record as deployed. */
  readonly after: Omit<Deployed, 'commit'>;
  /** A task would be created, changed or removed. */
  readonly changesTasks: boolean;
  /** The cluster's files at git's paths were edited since the last deployment from git, and differ from git's present ones. */
  readonly isDrifted: boolean;
  /** What `up` would ask about or warn of, in a sentence each. */
  readonly questions: readonly string[];
  /** The same for git's files, which count even if no task would change. */
  readonly fileQuestions?: readonly string[];
  /** By name: why the binds in `after.undelivered` cannot get git's files. */
  readonly obstacles?: Readonly<Record<string, string>>;
  /** Binds that are not delivered until a person chooses how. An approval alone does not answer these. */
  readonly withheld: readonly string[];
  /** What the allow-lists refuse. */
  readonly blocked?: string | undefined;
  readonly irreversible?: string | undefined;
  /** The access that neither a token for the repository's stacks nor the stack's grant has. */
  readonly privilege?: string | undefined;
  /** For a new stack: the names under which the cluster has data for the same mounts. */
  readonly otherNames?: readonly string[];
  /** The machines on which Docker has a project of this name. */
  readonly underDocker?: readonly string[];
}

export type Decision =
  /** The stack stays as it is, and so does the link's record of what is deployed. */
  | { readonly action: 'keep'; readonly state: 'deployed' | 'failed' }
  /** The stack runs these files already. */
  | { readonly action: 'link' }
  | { readonly action: 'hold'; readonly questions: string[] }
  | { readonly action: 'refuse'; readonly reason: string }
  | { readonly action: 'deploy' };

function describeDrift(state: ClusterState, stack: string): string {
  const last = eventsOf(state, stack).at(-1);
  const what =
    last?.kind === 'restore'
      ? `the stack was taken back to ${last.note}, and git's files would undo that`
      : `it was edited outside git (revision ${revisionOf(state, stack)}), and git's files would undo that edit`;
  return `${what}; to keep it, commit the files of task-org compose -p ${stack} checkout DIR`;
}

/** These stand in the way even if no task would change. */
function questionsAboutFiles(state: ClusterState, stack: string, link: Link, found: Comparison): (string | false)[] {
  const { deployed } = link;
  const changed = (found.after.undelivered ?? []).filter(
    (one) => deployed !== undefined && !deployed.undelivered?.some(({ digest }) => digest === one.digest),
  );
  return [
    !link.isClaimed &&
      (link.existed ?? hasServices(state, stack)) &&
      `the cluster has a stack ${stack} that did not come from git; once it is linked, whoever can push can change it and read its secrets`,
    found.isDrifted && (found.changesTasks || deployed?.digest === link.latest.digest) && describeDrift(state, stack),
    ...changed.map(
      ({ name }) =>
        `its files in ${name} have changed, and an approval does not deliver them, since ${found.obstacles?.[name]}; copy them there yourself, or let git deliver them: rename that path in git, and bind it by its relative path`,
    ),
    ...(found.fileQuestions ?? []),
  ];
}

function questionsAboutTasks(state: ClusterState, stack: string, link: Link, found: Comparison): (string | false)[] {
  const { irreversible, privilege, underDocker = [] } = found;
  const isNew = link.deployed === undefined && link.existed === undefined && !hasServices(state, stack);
  const missing = linksOf(state, link.repository).flatMap(([name, { isMissing }]) => (isMissing ? name : []));
  return [
    link.deployed === undefined && hasServices(state, stack) && "git's files differ from what the stack runs",
    isNew &&
      missing.length > 0 &&
      `it would start without data, and ${missing.join(', ')} has left git; if you renamed that folder, keep the stack's name with name: in its Compose file`,
    isNew &&
      link.sharedName !== undefined &&
      `another stack has the name ${link.sharedName}, so ${link.path} would start as ${stack}, without data; to keep data that it has under Docker, adopt it first; to choose its name, add name: to its Compose file`,
    underDocker.length > 0 &&
      `Docker has this project on ${underDocker.join(', ')}, and it would start without that data; run task-org adopt ${stack} there first`,
    Boolean(pausedUpdate(state, stack)?.applied?.backups.length) &&
      'its last update is paused, and may have converted the data',
    irreversible !== undefined &&
      `${irreversible}, so it would be deployed as by up, without ${policyOf(state, link).try ? 'a trial or ' : ''}a rollback of the stack`,
    privilege !== undefined &&
      `it needs more rights than a push has: ${privilege} (once it runs with them, task-org git grant ${stack} lets later commits keep them)`,
    ...(found.otherNames ?? []).map(
      (name) =>
        !runsFromGit(state, name) && `it would start without the data that the cluster has under the name ${name}`,
    ),
    ...found.questions,
  ];
}

export function decide(state: ClusterState, stack: string, link: Link, found: Comparison): Decision {
  const { approval, deployed, latest } = link;
  const isSame = !found.changesTasks && found.withheld.length === 0;
  // A paused update has put the files in place, but they have not been seen to work.
  const isPaused = deployed?.digest === latest.digest && pausedUpdate(state, stack)?.edit?.commit !== undefined;
  if (isPaused || (!isSame && link.failed.includes(latest.digest))) return { action: 'keep', state: 'failed' };
  // What was changed without files, such as the number of replicas, stays until the stack's files change.
  if (deployed?.digest === latest.digest && !found.isDrifted && hasServices(state, stack))
    return { action: 'keep', state: 'deployed' };
  const open = [
    ...questionsAboutFiles(state, stack, link, found),
    ...(isSame ? [] : questionsAboutTasks(state, stack, link, found)),
  ]
    .flatMap((question) => (question ? fitted(question) : []))
    .filter((question) => !approval?.answered.includes(digestOf(question)));
  const questions = [...open, ...found.withheld.map(fitted)].slice(0, GIT_LIMITS.questions);
  // Adopting a project also allows the access that it needs.
  const awaitsAdoption = Boolean(found.underDocker?.length) && questions.length > 0;
  if (!isSame && found.blocked !== undefined && !awaitsAdoption) return { action: 'refuse', reason: found.blocked };
  if (questions.length > 0) return { action: 'hold', questions };
  if (isSame) return { action: 'link' };
  return policyOf(state, link).approval && approval === undefined
    ? { action: 'hold', questions }
    : { action: 'deploy' };
}

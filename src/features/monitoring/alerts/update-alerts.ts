import type { ClusterState } from '#core/state/types.ts';
import { gitProblems } from '#features/applications/git/core.ts';
import { adviseAfter, describeUpdate, pausedUpdate } from '#features/applications/stack-updates/core.ts';
import { activeUpdates, stackUpdates, type Update } from '#features/applications/stack-updates/model.ts';
import { alert } from './conditions.ts';
import { type Alert, WEBHOOK_LIMITS } from './model.ts';

type GitProblem = ReturnType<typeof gitProblems>[number];

/** An outcome that no master could deliver for this long is dropped. */
const DUE_FOR_MS = 3 * 86_400_000;

const TYPES: Partial<Record<Update['state'], Alert['type']>> = {
  completed: 'update.completed',
  skipped: 'update.failed',
  'rolled-back': 'update.failed',
  superseded: 'update.failed',
};

function updateAlert(type: Alert['type'], stack: string, update: Update): Alert {
  const status = `task-org compose -p ${stack} update --status`;
  const hasFailedTrial = update.state === 'skipped' && update.trial?.outcome === 'failed';
  // The reason may quote a task's error.
  const reason = hasFailedTrial
    ? `It failed its trial on a test stack: task-org try ${stack} --logs`
    : `For the reason: ${status}`;
  const full = [update.reason && reason, adviseAfter(stack, update)].filter(Boolean).join('. ');
  const fits = full.length <= WEBHOOK_LIMITS.messageLength / 2;
  const advice = fits ? full : `For the next steps: ${status}`;
  const risk = update.state === 'paused' && update.applied?.served ? 'clients may have written to the new version' : '';
  const summary = describeUpdate(stack, { ...update, reason: risk }).slice(
    0,
    WEBHOOK_LIMITS.messageLength - advice.length - 2,
  );
  return alert(type, stack, advice ? `${summary}. ${advice}` : summary, `${stack}/${update.id}/${update.changedAt}`);
}

/** Returns an alert for each outcome of a stack's update that began after `sinceIndex`, and one while an update is paused. */
export const updateAlerts = (state: ClusterState, sinceIndex: number, now: number): Alert[] =>
  [...stackUpdates.all(state)].flatMap(([stack, { history }]) => {
    const paused = pausedUpdate(state, stack);
    return history.flatMap((update) => {
      if (update === paused) return updateAlert('update.paused', stack, update);
      const type =
        !update.isPostponed && update.id > sinceIndex && now - update.changedAt < DUE_FOR_MS && TYPES[update.state];
      return type ? updateAlert(type, stack, update) : [];
    });
  });

/** A stack's own problem may quote its files with their variables substituted. */
function describeGitProblem(name: string, kind: GitProblem['state'], problem: string): string {
  if (kind === 'unreachable' || kind === 'incomplete') return `repository ${name}: ${problem}`;
  const what = kind === 'missing' ? 'git no longer has it, and it runs on' : `its newest commit is ${kind}`;
  return `stack ${name}: ${what}; see task-org git show ${name}`;
}

/** A commit whose update has failed is left out, because the update has an alert. */
export const gitAlerts = (state: ClusterState, now: number): Alert[] =>
  gitProblems(state, now).flatMap(({ name, state: kind, problem, next, id }) => {
    const text = describeGitProblem(name, kind, problem).slice(0, WEBHOOK_LIMITS.messageLength - next.length - 8);
    return kind === 'failed'
      ? []
      : alert(kind === 'held' ? 'git.held' : 'git.failing', name, `${text}. Next: ${next}`, id);
  });

/** While a stack is being updated, the update's outcome is reported instead of each failing task. */
export const isBeingUpdated = (state: ClusterState, stack = ''): boolean =>
  activeUpdates.get(state, stack)?.applied !== undefined;

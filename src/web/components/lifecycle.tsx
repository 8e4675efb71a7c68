import type { TaskView } from '#services/api/schemas.ts';
import { count } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { cluster } from '../state/cluster.ts';
import { Action } from './forms.tsx';
import type { RowActions } from './table.tsx';

// Start, Stop, Restart and Remove, for a task's or stack's own page, for its row, and for a selection of rows.

/** In the order of their buttons, which keeps Stop away from Remove. */
const VERBS = {
  start: { label: 'Start', icon: 'M4 2l9 6-9 6z', task: 'starting', stack: 'started' },
  stop: { label: 'Stop', icon: 'M3 3h10v10H3z', task: 'stopping', stack: 'stopped' },
  restart: { label: 'Restart', icon: 'M13 5a5.5 5.5 0 1 0 .5 4M13.5 1.5v4h-4', task: 'restarting', stack: 'restarted' },
  remove: { label: 'Remove', icon: 'M2 4h12M6 4V2h4v2M4 4l1 10h6l1-10', task: 'removed', stack: 'removed' },
} as const;
type Verb = keyof typeof VERBS;
type Kind = 'task' | 'stack';

interface Target {
  readonly name: string;
  readonly path: string;
  readonly verbs: readonly Verb[];
  /** The cluster runs it for itself. */
  readonly isManaged?: boolean;
  /** It is a test stack, whose data is deleted with it. */
  readonly isTestStack?: boolean;
}

export function taskTarget({ id, name, desired, managed, copyOf }: TaskView): Target {
  const verbs: Verb[] = desired === 'stopped' ? ['start'] : ['restart', 'stop'];
  return {
    name,
    path: v1`/tasks/${id}`,
    verbs: managed || copyOf ? verbs : [...verbs, 'remove'],
    isManaged: Boolean(managed),
  };
}

export function stackTarget({ name }: { name: string }): Target {
  const tasks = cluster.value?.tasks.filter(({ stack }) => stack === name) ?? [];
  const verbs: Verb[] = ['remove'];
  if (tasks.some(({ state }) => state !== 'running')) verbs.push('start');
  if (tasks.some(({ desired }) => desired !== 'stopped')) verbs.push('stop', 'restart');
  return { name, path: v1`/stacks/${name}`, verbs, isTestStack: tasks.some(({ copyOf }) => copyOf) };
}

function whatRemains(kind: Kind, targets: readonly Target[]): string {
  const testStacks = targets.filter(({ isTestStack }) => isTestStack).map(({ name }) => name);
  const kept = kind === 'task' ? 'backups' : 'data and files';
  if (testStacks.length === 0) return `${targets.length > 1 ? 'Their' : 'Its'} ${kept} stay.`;
  const deleted = `A test stack is deleted with all that was changed in it: ${testStacks.join(', ')}.`;
  return `${deleted} The ${kept} of real stacks stay.`;
}

function question(kind: Kind, verb: Exclude<Verb, 'start'>, targets: readonly Target[]): string {
  const names = targets.map(({ name }) => name).join(', ');
  const its = targets.length > 1 ? 'Their' : 'Its';
  if (verb === 'remove') return `Stop and remove ${names}? ${whatRemains(kind, targets)}`;
  const asked = `${VERBS[verb].label} ${kind === 'stack' ? 'every service of ' : ''}${names}?`;
  if (verb === 'restart') return asked;
  const managed = targets.find(({ isManaged }) => isManaged);
  return `${asked} ${managed ? `Clients of the cluster need ${managed.name}.` : `${its} data stays.`}`;
}

function send(kind: Kind, verb: Verb, { path }: Target): Promise<{ warnings?: string[] }> {
  if (verb === 'remove') return call('DELETE', kind === 'task' ? `${path}?force=true` : path);
  return call('POST', `${path}/${verb}`, kind === 'stack' ? {} : undefined);
}

/** One refusal does not keep the others from being tried. */
async function sendToAll(kind: Kind, verb: Verb, targets: readonly Target[]) {
  const warnings: string[] = [];
  let done = 0;
  for (const target of targets)
    try {
      warnings.push(...((await send(kind, verb, target)).warnings ?? []));
      done++;
    } catch (error) {
      warnings.push(`${target.name}: ${(error as Error).message}`);
    }
  return { warnings, outcome: async () => `${done} of ${count(targets.length, kind)} ${VERBS[verb][kind]}` };
}

interface Props {
  kind: Kind;
  targets: readonly Target[];
  /** Shows icons, whose labels name the target. */
  inRow?: boolean;
  onRemoved?: () => void;
}

/** Each action applies to those of the targets that allow it. */
export function Lifecycle({ kind, targets, inRow, onRemoved }: Props) {
  const actions = (Object.keys(VERBS) as Verb[]).map((verb) => {
    const chosen = targets.filter(({ verbs }) => verbs.includes(verb));
    const [first] = chosen;
    if (!first) return null;
    const { label, icon, [kind]: outcome } = VERBS[verb];
    const run = async () => {
      const result = await (targets.length > 1 ? sendToAll(kind, verb, chosen) : send(kind, verb, first));
      if (verb === 'remove') onRemoved?.();
      return result;
    };
    return (
      <Action
        key={verb}
        {...(inRow ? { label: `${label} ${first.name}`, icon } : { label })}
        destructive={verb === 'remove'}
        done={`${kind === 'task' ? 'Task' : 'Stack'} ${outcome}`}
        run={run}
      >
        {verb !== 'start' && <p>{question(kind, verb, chosen)}</p>}
      </Action>
    );
  });
  return inRow ? <div class="row-actions">{actions}</div> : actions;
}

export const TASK_ACTIONS: RowActions<TaskView> = {
  nameOf: ({ name }) => name,
  of: (tasks, inRow) => <Lifecycle kind="task" targets={tasks.map(taskTarget)} inRow={inRow} />,
};

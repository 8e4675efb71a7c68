import { presentSpecs } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { completedAt } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { formatAge } from '#model/human-units.ts';
import { isActive } from '#model/records.ts';
import { shortId } from '#model/terminal-text.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { links } from '#features/applications/git/model.ts';
import { describeChanges, serviceOf } from '../core/changes.ts';
import { type FoundPoint, historyOf } from '../core/choose.ts';
import { dataTimeOf, type PointData } from '../core/points.ts';
import type { StackPoint } from '../schemas.ts';
import type { StackAtPoint } from './definition.ts';
import type { Redeployment } from './plan.ts';

// What the history and the plan of a restore show.

export function viewPoint(point: FoundPoint, then?: Pick<StackAtPoint, 'specs' | 'data' | 'revision'>): StackPoint {
  const { id, at, kind, description, version, trash } = point;
  const { specs = [], data, revision } = then ?? { ...version, data: point.data };
  return {
    id,
    at,
    kind,
    description,
    revision: revision || null,
    images: specs.flatMap((spec) =>
      spec.service && spec.image ? { service: serviceOf(spec), image: spec.image } : [],
    ),
    dataAt: data.length === 0 ? null : dataTimeOf(data),
    backups: data.map(({ set, backup }) => ({ set, id: backup.root })),
    isInTrash: trash !== undefined,
  };
}

export function describeMixedData(state: ClusterState, stack: string, point: FoundPoint): string[] {
  if (!point.isMixed) return [];
  const times = point.data.map(({ backup }) => completedAt(backup));
  const apart = formatAge(Math.max(...times) - Math.min(...times));
  const [nearest] = historyOf(state, stack)
    .filter(({ isMixed, isListed }) => isListed && !isMixed)
    .sort((a, b) => Math.abs(a.at - point.at) - Math.abs(b.at - point.at));
  const better = nearest ? `; the nearest point of one instant is ${nearest.id}, from ${formatTime(nearest.at)}` : '';
  return [
    `these backups are from different moments, ${apart} apart, so a database may name files that are missing${better}`,
  ];
}

const describeData = ({ set, backup }: PointData): string =>
  `${set} continues from backup ${shortId(backup.root)} of ${formatTime(completedAt(backup))}.`;

function describeDefinition(state: ClusterState, stack: string, then: StackAtPoint, plan: Redeployment): string[] {
  const present = presentSpecs(state, stack);
  if (present.length === 0) return ['It is down, and starts with the files and images of that time.'];
  const changes = describeChanges(present, plan.specs);
  const afterwards = links.get(state, stack)
    ? `It is then held at this point; task-org git approve ${stack} deploys git's present files again.`
    : `A project's folder stays as it is; task-org compose -p ${stack} checkout DIR writes out the restored files.`;
  return [
    ...changes.map((change) => `Goes back too: ${change}.`),
    ...(plan.changesFiles ? [`Its Compose files go back to revision ${then.revision}. ${afterwards}`] : []),
  ];
}

export function describeChoice(stack: string, { at, description, trash }: FoundPoint, atMs = at): string {
  const unchanged = atMs < at ? ` It had not changed since ${formatTime(atMs)}.` : '';
  return `${stack} goes back to ${formatTime(at)} (${description})${trash ? ', from the trash' : ''}.${unchanged}`;
}

export function describePlan(
  present: ClusterState,
  stack: string,
  point: FoundPoint,
  then: StackAtPoint,
  plan: Redeployment | undefined,
  now: number,
): string[] {
  const { at, isMixed, trash, state } = point;
  const tasks = stackTasks(present, stack);
  const running = tasks.filter(isActive).map(({ spec }) => spec.name);
  const isOneInstant = then.data.length > 1 && !isMixed;
  const kept = trash === undefined ? `is kept as ${UNDO_POINT_TEXT}` : 'goes to the trash in its place';
  return [
    ...(plan ? describeDefinition(state, stack, then, plan) : ['Its files and images are the same as then.']),
    ...then.data.map(describeData),
    ...(isOneInstant ? [`These show the stack at one instant, ${formatTime(at)} (${formatAge(now - at)} ago).`] : []),
    ...(tasks.length > 0 ? [`Later writes are not in this point; the present state ${kept}.`] : []),
    ...(running.length > 0 ? [`${running.join(', ')}: all are stopped for this, and started again.`] : []),
  ];
}

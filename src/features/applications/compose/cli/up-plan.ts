import { hasCode, toTaskOrgError } from '#model/errors.ts';
import { allowCommand, requiredGrants } from '#model/host-access.ts';
import { print, printTable, printWarnings } from '#terminal/output.ts';
import { type AllowNeeds, describeNeeds } from '#features/applications/host-access/client.ts';
import type { Project } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import type { StackDraft } from '../translate/stack.ts';
import type { ImagePlan } from './images-for-up.ts';
import type { UpFlags } from './up-flags.ts';
import { preferringView, socketWarnings } from '#model/task-socket-view.ts';
import { withClusterVerdicts } from '../translate/mount-verdicts.ts';

/** `allowLists`: absent if they cannot be read. */
export type Preview = DeployView & {
  readonly allowLists?: AllowNeeds | undefined;
  readonly binds?: readonly object[];
};

/** A long list is not cut short: no ignored key may go unmentioned. */
export function printAllWarnings(warnings: Iterable<string>): void {
  for (const warning of warnings) printWarnings([warning]);
}

export const describeAction = ({ action, fields }: DeployView['steps'][number]): string =>
  fields.length === 0 ? action : `${action} (${fields.join(', ')})`;

/** A dry run neither builds nor pulls, so it cannot know whether the image will change. */
function describeWithImage(step: DeployView['steps'][number], { builds, pulls }: ImagePlan): string {
  const first = builds.includes(step.service) ? 'build' : pulls.has(step.service) && 'pull';
  if (!first) return describeAction(step);
  return `${first}, ${step.action === 'unchanged' ? 'update if the image changes' : describeAction(step)}`;
}

export function offlinePlan(error: unknown, { name }: Project, { tasks }: StackDraft): DeployView {
  if (!hasCode(error, 'unreachable')) throw error;
  const steps = tasks.map(({ spec }) => ({
    task: spec.name,
    service: spec.service ?? '',
    action: 'create',
    fields: [],
    revision: 0,
    hasImage: false,
  }));
  return {
    name,
    changed: false,
    steps,
    warnings: [
      `${toTaskOrgError(error).message}; this is the plan for an empty cluster`,
      ...tasks.flatMap(({ spec }) => socketWarnings(preferringView(spec))),
    ],
  };
}

export function printPlan(plan: Preview, draft: StackDraft, images: ImagePlan, flags: UpFlags): void {
  const mounts = withClusterVerdicts(draft.mounts, plan);
  const allow = [...new Set(draft.tasks.flatMap(({ spec }) => requiredGrants(preferringView(spec))))];
  printAllWarnings(plan.warnings);
  const refusal = plan.blocked === undefined ? [] : [`up would refuse this plan: ${plan.blocked}`];
  if (flags.format === 'json') {
    print(JSON.stringify({ ...plan, mounts, builds: images.builds, pulls: [...images.pulls.keys()], allow }));
    printWarnings(refusal);
    return;
  }
  printTable(
    [
      { title: 'SERVICE', value: ({ service }) => service || '(shared volumes)' },
      { title: 'TASK', value: ({ task }) => task },
      { title: 'ACTION', value: (step) => describeWithImage(step, images) },
    ],
    plan.steps,
  );
  if (mounts.length > 0) {
    print('');
    printTable(
      [
        { title: 'SERVICE', value: ({ service }) => service },
        { title: 'MOUNT', value: ({ target }) => target },
        { title: 'SURVIVES A LOST MACHINE', value: ({ survives, reason }) => `${survives ? 'yes' : 'NO'}: ${reason}` },
      ],
      mounts,
    );
  }
  const stack = draft.tasks[0]?.spec.stack ?? '';
  const unchecked =
    allow.length > 0
      ? [`Unless the machines allow it already, run as an admin: ${allowCommand(allow, '--all', '--stack', stack)}`]
      : [];
  const needs = plan.allowLists === undefined ? unchecked : describeNeeds(plan.allowLists, stack);
  if (needs.length > 0) print(['', ...needs].join('\n'));
  printWarnings(refusal);
}

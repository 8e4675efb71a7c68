import { relative } from 'node:path';
import type { NetworkAttachment } from '#model/task-spec.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { note } from '#terminal/output.ts';
import type { DeployView } from '../schemas.ts';
import type { StackDraft } from '../translate/stack.ts';

// Differences from Docker that are no mistake in the file, and would otherwise show only later. Each is said once, when its
// service is created.

/** `isAtHome` says that this machine's peer keeps the binds true. */
export function printNotices(
  directory: string,
  draft: StackDraft,
  steps: DeployView['steps'],
  isAtHome: boolean,
): void {
  const created = steps.flatMap(({ task, action }) => (action === 'create' ? task : []));
  const copies = draft.holdings.flatMap(({ task, path }) =>
    path === undefined || isAtHome || !created.includes(task) ? [] : relative(directory, path) || '.',
  );
  const ofCopies = `${[...new Set(copies)].sort().join(', ')}: copied, not mounted live; up or restart delivers edits, and nothing is written back`;
  for (const text of [...(copies.length > 0 ? [ofCopies] : []), ...describeNotices(draft, created)])
    note(escapeLine(`unlike Docker: ${text}`));
}

export function describeNotices(draft: StackDraft, tasks: readonly string[]): string[] {
  const created = draft.tasks.filter(({ spec }) => tasks.includes(spec.name));
  const attachedWith = (applies: (attachment: NetworkAttachment) => unknown): string[] =>
    created.flatMap(({ spec }) => (spec.networks?.some(applies) ? (spec.service ?? []) : []));
  const notices: [subjects: readonly string[], text: string][] = [
    [
      attachedWith(({ address }) => address),
      "the fixed address answers only for tasks in its network, and is not on the container's interface; connections come from the cluster's range (task-org network status), so allow that wherever the subnet is allowed",
    ],
    [
      attachedWith(({ lan }) => lan),
      "the LAN address moves with the service, has its machine's MAC address, and gets no broadcast or multicast, so DHCP and mDNS do not work; it is not on the container's interface, so listen on all addresses and accept clients of other subnets",
    ],
  ];
  return notices.flatMap(([subjects, text]) =>
    subjects.length > 0 ? `${[...new Set(subjects)].sort().join(', ')}: ${text}` : [],
  );
}

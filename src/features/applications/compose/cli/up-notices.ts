import { statSync } from 'node:fs';
import { relative } from 'node:path';
import type { NetworkAttachment } from '#model/task-spec.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { note } from '#terminal/output.ts';
import type { Project } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import type { StackDraft } from '../translate/stack.ts';
import { holdsDatabase } from '#features/data/live-folders/client.ts';

// Differences from Docker that are no mistake in the file, and would otherwise show only later. Each is said once, when its
// service is created.

export function printNotices(project: Project, draft: StackDraft, steps: DeployView['steps']): void {
  const created = steps.flatMap(({ task, action }) => (action === 'create' ? task : []));
  for (const text of describeNotices(project, draft, created)) note(escapeLine(`unlike Docker: ${text}`));
}

export function describeNotices(project: Project, draft: StackDraft, tasks: readonly string[]): string[] {
  const created = draft.tasks.filter(({ spec }) => tasks.includes(spec.name));
  const binds = draft.holdings
    .filter(({ task }) => created.some(({ spec }) => spec.name === task))
    .flatMap(({ path, isLive }) => (path === undefined || isLive ? [] : relative(project.directory, path) || '.'));
  const attachedWith = (applies: (attachment: NetworkAttachment) => unknown): string[] =>
    created.flatMap(({ spec }) => (spec.networks?.some(applies) ? (spec.service ?? []) : []));
  const offers = created.flatMap(({ spec: { service = '' } }): [string[], string][] => {
    const lines = (project.services.get(service)?.volumes ?? []).flatMap(({ source, target, read_only }) => {
      const isCopied = draft.holdings.some(({ path, isLive }) => path && path === source && !isLive);
      const isFolder =
        isCopied &&
        source !== project.directory &&
        statSync(source ?? '', { throwIfNoEntry: false })?.isFile() !== true;
      return isFolder && !read_only && !holdsDatabase(source ?? '') ? `${target}: live` : [];
    });
    const line = `x-task-org: {mounts: {${lines.join(', ')}}}`;
    return lines.length === 0
      ? []
      : [[[service], `to exchange files with it while it runs, add ${line} for the folders that need it`]];
  });
  const notices: [subjects: readonly string[], text: string][] = [
    [binds, 'copied, not mounted live; up or restart delivers edits, and nothing is written back'],
    ...offers,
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

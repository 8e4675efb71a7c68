import { formatBytes } from '#model/human-units.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { print, printTable } from '#terminal/output.ts';
import { describeNeeds } from '#features/applications/host-access/client.ts';
import type { MountView, PlanView } from '../plan/view.ts';

const IN_A_FAILOVER: Readonly<Record<MountView['fate'], string>> = {
  replicated: 'follows, with every flushed write',
  'backed up': 'the service waits for its machine, unless replication is none',
  'not backed up': 'the service waits for its machine, unless replication is none',
  copied: 'is on every machine',
  shared: 'the service starts where this path exists',
  pinned: 'the service waits for this machine; what it writes is backed up, if there is room',
  machine: 'the service starts where this path exists',
};

const CLUSTER_DATA: Readonly<Record<PlanView['clusterData'], string>> = {
  none: '',
  partial: 'The copy of an earlier attempt is compared and completed.',
  outdated: "The cluster's earlier data of this project is replaced, and kept as a backup.",
  unknown:
    "The cluster has data of this project that may be newer than Docker's. With --replace-data it is replaced, and kept as a backup.",
};

const line = (text: string): void => print(escapeLine(text));

function section(title: string, lines: readonly string[]): void {
  if (lines.length > 0) print(`\n${title}`);
  for (const text of lines) line(`  ${text}`);
}

export const printScripts = (title: string, { scripts }: PlanView): void =>
  section(
    title,
    scripts.flatMap(({ file, line: number, text, replacement, notes }) => [
      `${file}:${number}: ${text}`,
      ...[...(replacement ? [`use: ${replacement}`] : []), ...notes].map((one) => `  ${one}`),
    ]),
  );

export function printPlan(view: PlanView, generatedFile: string | undefined): void {
  line(
    `Project ${view.project}, from ${view.files.join(', ')}${generatedFile ? ', which adopt writes from its containers' : ''}`,
  );
  section('THIS WILL BE LOST OR MAY STOP WORKING:', view.risks);
  printScripts('THESE JOBS OF THIS MACHINE MUST BE CHANGED:', view);
  if (view.risks.length + view.scripts.length > 0) print('');
  if (view.memoryBytes > 0) line(`It needs about ${formatBytes(view.memoryBytes)} of memory.`);
  if (view.priority !== undefined)
    line(`Its priority is ${view.priority}; after a failover, higher ones are back first.`);
  if (view.overriddenPriority !== undefined)
    line(`The priority in its file takes precedence over --priority ${view.overriddenPriority}.`);
  print('');
  printTable(
    [
      { title: 'SERVICE', value: ({ service }) => service },
      { title: 'IMAGE', value: ({ image, imageId }) => (imageId ? `${image} (${imageId.slice(7, 19)})` : image) },
      { title: 'AFTERWARDS', value: ({ starts }) => (starts ? 'runs' : 'stays stopped') },
    ],
    view.services,
  );
  if (view.mounts.length > 0) {
    print('');
    printTable(
      [
        { title: 'MOUNT', value: ({ source }) => source },
        { title: 'SIZE', value: ({ sizeBytes }) => (sizeBytes === null ? '' : formatBytes(sizeBytes)) },
        { title: 'FILES', value: ({ files }) => `${files ?? ''}` },
        { title: 'KIND', value: ({ fate, reason }) => (reason ? `${fate}: ${reason}` : fate) },
        { title: 'IN A FAILOVER', value: ({ fate }) => IN_A_FAILOVER[fate] },
      ],
      view.mounts,
    );
  }
  const needs = view.space
    .filter(({ neededBytes }) => neededBytes > 0)
    .map(({ machine, neededBytes, freeBytes, holds, originalBytes = 0 }) => {
      const later = originalBytes > 0 ? `, and ${formatBytes(freeBytes + originalBytes)} without the originals` : '';
      const warning = neededBytes > freeBytes + originalBytes ? ', which MAY NOT BE ENOUGH' : '';
      return `${machine}: ${formatBytes(neededBytes)} for ${holds}; it has ${formatBytes(freeBytes)} free${later}${warning}`;
    });
  section('Space needed, at most:', [...needs, ...view.spaceAdvice]);
  section(
    'These do not fail over, and wait for their machine:',
    view.waiting.map(({ service, reason }) => `${service}: ${reason}`),
  );
  section('This works differently afterwards:', view.differences.slice(view.risks.length));
  const optedOut = view.allow.machines.filter((machine) => machine.optedOut);
  section('Access that adopt grants to this stack, on all machines:', [
    ...view.allow.missing,
    ...describeNeeds({ entries: [], missing: [], machines: optedOut }, view.project),
  ]);
  print('');
  if (view.clusterData !== 'none') print(CLUSTER_DATA[view.clusterData]);
  if (view.downtimeSeconds > 0)
    print(
      `Expected downtime: about ${view.downtimeSeconds} s, or longer if the services are slow to stop or to become healthy.`,
    );
}

import type { FieldIssue } from './errors.ts';
import type { TaskSpec } from './task-spec.ts';

// Namespaces that a container shares with another member of its group, or with the task that it runs with.

/** Settings that belong to the network namespace, and so to the task that has it. */
const NETWORK_SETTINGS = ['hostname', 'dns', 'extraHosts'] as const;

export function namespaceIssues(spec: TaskSpec): FieldIssue[] {
  const { namespaces = {}, group, name, runsWith } = spec;
  const issues: FieldIssue[] = [];
  const refuse = (path: string, message: string): void => void issues.push({ path, message });
  if (runsWith === name) refuse('runsWith', 'expected another task');
  if (runsWith !== undefined && spec.mode === 'global')
    refuse('runsWith', 'a global task runs on every machine; remove one of the two');
  if (group === undefined && Object.values(namespaces).some((task) => task !== runsWith))
    refuse('namespaces', 'needs a group or runsWith, which keep the tasks on one machine');
  if (Object.values(namespaces).includes(name)) refuse('namespaces', 'expected another task');
  for (const kind of ['pid', 'ipc'] as const)
    if (namespaces[kind] && spec[kind]) refuse(kind, `conflicts with namespaces.${kind}; leave out one of them`);
  if (namespaces.network === undefined) return issues;
  if (spec.networks?.[0]?.name !== 'none')
    refuse('networks', `expected [none]: it uses the network of ${namespaces.network}`);
  for (const field of NETWORK_SETTINGS)
    if (spec[field] !== undefined) refuse(field, `set it on ${namespaces.network}, whose network it uses`);
  return issues;
}

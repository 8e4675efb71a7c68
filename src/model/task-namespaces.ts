import type { FieldIssue } from './errors.ts';
import type { TaskSpec } from './task-spec.ts';

// Namespaces that a container shares with another member of its group.

/** Settings that belong to the network namespace, and so to the task that has it. */
const NETWORK_SETTINGS = ['hostname', 'dns', 'extraHosts'] as const;

export function namespaceIssues(spec: TaskSpec): FieldIssue[] {
  const { namespaces, group, name } = spec;
  if (namespaces === undefined) return [];
  const issues: FieldIssue[] = [];
  const refuse = (path: string, message: string): void => void issues.push({ path, message });
  if (group === undefined) refuse('namespaces', 'needs a group, which keeps the tasks on one machine');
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

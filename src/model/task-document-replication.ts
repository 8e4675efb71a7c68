import type { FieldIssue } from './errors.ts';
import { parseBytes } from './human-units.ts';
import type { TaskDocument } from './task-document-schema.ts';
import { DEFAULT_REPLICATION, type ReplicationPolicy } from './task-replication.ts';

// `replication` of a task document: `sync`, `none`, or the long form.

type Field = TaskDocument['replication'];

export function readReplication(value: Field, issues: FieldIssue[]): ReplicationPolicy | undefined {
  if (value === undefined || value === 'none') return undefined;
  const { mode = 'sync', ...tuning } = value === 'sync' ? {} : value;
  if (mode === 'none') {
    for (const key of Object.keys(tuning))
      issues.push({ path: `replication.${key}`, message: 'has no effect with mode none; leave it out, or use sync' });
    return undefined;
  }
  const { size, ...counts } = tuning;
  return { ...DEFAULT_REPLICATION, ...counts, ...(size !== undefined && { sizeBytes: parseBytes(size) ?? 0 }) };
}

/** The inverse of `readReplication`. */
export const replicationDocumentOf = ({ sizeBytes, ...counts }: ReplicationPolicy): Extract<Field, object> => ({
  mode: 'sync',
  ...counts,
  ...(sizeBytes !== undefined && { size: sizeBytes }),
});

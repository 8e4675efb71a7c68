import { Type } from 'typebox';
import type { FieldIssue } from './errors.ts';
import { joinPath, MAX_ISSUES } from './schema-check.ts';
import { parseTaskDocument } from './task-document.ts';
import { TaskDocument } from './task-document-schema.ts';
import { taskWarnings } from './task-document-warnings.ts';
import type { TaskSpec } from './task-spec.ts';
import { type LocatedIssue, place, readSource } from './yaml-source.ts';

// Task files: YAML with one or more documents (`---`), or JSON; a list at the top holds several tasks.

export type TaskDocumentsResult =
  /** `documents`: the same tasks as they were written, for a peer that checks them itself. */
  | {
      readonly ok: true;
      readonly specs: readonly TaskSpec[];
      readonly documents: readonly unknown[];
      readonly warnings: readonly FieldIssue[];
    }
  | { readonly ok: false; readonly issues: readonly LocatedIssue[] };

const TaskFile = Type.Union([TaskDocument, Type.Array(TaskDocument)]);

/** All tasks of a file, or everything that is wrong in it. `source` is the file's name, for the messages. Never throws. */
export function parseTaskDocuments(text: string, format: 'yaml' | 'json', source?: string): TaskDocumentsResult {
  const read = readSource(text, { file: source, format, schema: TaskFile });
  if (!read.ok) return { ok: false, issues: read.issues };
  const specs: TaskSpec[] = [];
  const documents: unknown[] = [];
  const issues: LocatedIssue[] = [];
  const warnings: FieldIssue[] = [];
  const firstUse = new Map<string, string>();
  for (const document of read.documents) {
    const report = (path: string, message: string) =>
      issues.push({ ...document.locate({ path, message }), line: document.lineOf(path) });
    const list = Array.isArray(document.value) ? document.value : undefined;
    for (const [i, value] of (list ?? [document.value]).entries()) {
      if (issues.length >= MAX_ISSUES) break;
      const base = list === undefined ? '' : `[${i}]`;
      const result = parseTaskDocument(value);
      const located = result.ok ? [] : result.issues;
      for (const issue of located) {
        const path = base === '' ? issue.path : issue.path === '' ? base : `${base}.${issue.path}`;
        report(path, issue.message);
      }
      if (!result.ok) continue;
      const namePath = joinPath(base, 'name');
      const earlier = firstUse.get(result.spec.name);
      if (earlier !== undefined) report(namePath, `the name ${result.spec.name} is given twice, first at ${earlier}`);
      firstUse.set(result.spec.name, earlier ?? document.placeOf(namePath));
      for (const { path, message } of taskWarnings(value, result.spec).slice(0, MAX_ISSUES - warnings.length))
        warnings.push(document.locate({ path: joinPath(base, path), message }));
      specs.push(result.spec);
      documents.push(value);
    }
  }
  if (specs.length === 0 && issues.length === 0)
    issues.push({ path: '', line: 1, message: `holds no task (${place(source, 1)})` });
  return issues.length === 0
    ? { ok: true, specs, documents, warnings }
    : { ok: false, issues: issues.slice(0, MAX_ISSUES) };
}

import type { FieldIssue } from './errors.ts';
import { formatBytes } from './human-units.ts';
import { isRecord } from './schema-check.ts';
import { sizeWarnings } from './schema-coerce.ts';
import { TaskDocument } from './task-document-schema.ts';
import type { TaskSpec } from './task-spec.ts';
import { tildeWarning } from './typed-values.ts';

const QUOTED = /\\[\s\S]|'[^']*'|"(?:[^"\\]|\\[\s\S])*"/g;
const SHELL_SYNTAX = /&&|\|\||[|;<>`]|&(?=\s|$)|\$[({A-Za-z_]|(^|\s)~\//;
const PLACEHOLDER = /\$\{[A-Za-z_]\w{0,127}(?=[}:?+-])/;

/** Nothing runs in less than a MiB, so the unit was probably left out. */
export const memoryWarnings = ({ memoryBytes }: TaskSpec): FieldIssue[] =>
  memoryBytes > 0 && memoryBytes < 2 ** 20
    ? [
        {
          path: 'memory',
          message: `the limit is only ${formatBytes(memoryBytes)}; give a size with its unit, such as 512m`,
        },
      ]
    : [];

/** Parts of a valid document that probably do not do what the author meant. `spec` is the parsed `document`. */
export function taskWarnings(document: unknown, spec: TaskSpec): FieldIssue[] {
  if (!isRecord(document)) return [];
  const warnings = [...memoryWarnings(spec), ...sizeWarnings(TaskDocument, { ...document, memory: 0 })];
  const ofWorkdir = tildeWarning(spec.workdir);
  if (ofWorkdir) warnings.push({ path: 'workdir', message: ofWorkdir });
  const backup = isRecord(document.backup) ? document.backup : {};
  const commands = {
    command: document.command,
    args: document.args,
    'backup.before': backup.before,
    'backup.after': backup.after,
  };
  for (const [path, line] of Object.entries(commands)) {
    if (typeof line === 'string' && SHELL_SYNTAX.test(line.replace(QUOTED, ' ')))
      warnings.push({
        path,
        message:
          "no shell runs this line, so ~, operators and variables are passed as plain text; wrap it in sh -c '...'",
      });
  }
  const texts: [string, string][] = [
    ['image', spec.image],
    ['workdir', spec.workdir],
    ['user', spec.user],
  ];
  for (const field of ['env', 'labels'] as const)
    for (const [name, value] of Object.entries(spec[field])) texts.push([`${field}.${name}`, value]);
  for (const [path, text] of texts) {
    const found = PLACEHOLDER.exec(text);
    if (found)
      warnings.push({
        path,
        message: `${found[0]}} is not filled in; write the value, or pipe the file through envsubst`,
      });
  }
  return warnings;
}

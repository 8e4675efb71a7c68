import { plainText } from '#model/plain-text.ts';
import { Diagnostics, parseEnvFile, unlessInvalid } from '#features/applications/compose/document.ts';

// A file of variables may be partly in git and partly in the cluster. The stored file then has the cluster's part first.

const MARKER = '# The lines above are only in the cluster. The lines below come from git.\n';

/** Returns undefined for a file with mistakes. */
export function variablesIn(text: string): Map<string, string> | undefined {
  return unlessInvalid(() => {
    const diagnostics = new Diagnostics('/');
    const variables = parseEnvFile({ path: '/', text }, new Map(), diagnostics);
    diagnostics.throwErrors();
    return variables;
  });
}

/** The names that a file sets. Its references are not resolved, since they may need variables from elsewhere. */
export const namesIn = (text: string): string[] | undefined => variablesIn(text.replaceAll('$', '_'))?.keys().toArray();

export const partFromGit = (stored: string): string => stored.split(MARKER).at(-1) ?? '';

/** Splits a file into its assignments, as they are written. A quoted value may have several lines. */
function assignmentsIn(text: string): { name: string; text: string }[] {
  const assignments: { name: string; text: string }[] = [];
  let open = '';
  for (const line of plainText(text).split('\n')) {
    open += `${line}\n`;
    const names = namesIn(open);
    if (names === undefined) continue;
    // A name without a value takes the project's variable.
    const name = names[0] ?? /^\s*(?:export\s+)?([^\s#]+)\s*$/.exec(open)?.[1];
    if (name !== undefined) assignments.push({ name, text: open });
    open = '';
  }
  return assignments;
}

/** The wanted assignments of a file, and those that they refer to. */
export function assignmentsOf(file: string, isWanted: (name: string) => boolean): string {
  let kept = '';
  for (const { name, text } of assignmentsIn(file).reverse())
    if (isWanted(name) || kept.includes(`$${name}`) || kept.includes(`\${${name}`)) kept = text + kept;
  return kept;
}

const ESCAPES: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '"': '\\"', '\\': '\\\\', $: '$$' };

export const assignmentOf = ([name, value]: readonly [string, string]): string =>
  `${name}="${value.replace(/[\n\r"\\$]/g, (one) => ESCAPES[one] ?? one)}"`;

/**
 * Adds to git's text the variables that only the cluster has. If the stored file has come from git before, these are the ones
 * above the marker, so a variable that a commit deletes does not stay.
 */
export function withClusterVariables(fromGit: string, stored: string, wasFromGit: boolean): string {
  const own = namesIn(fromGit);
  const [clusterPart = '', ...rest] = stored.split(MARKER);
  // A file with mistakes stays as it is, so that the error has the line number in git.
  if (own === undefined || (wasFromGit && rest.length === 0)) return fromGit;
  const kept = assignmentsOf(clusterPart, (name) => !own.includes(name));
  return kept === '' ? fromGit : kept + MARKER + fromGit;
}

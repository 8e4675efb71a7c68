import { plainText } from '#model/plain-text.ts';
import type { Diagnostics } from './diagnostics.ts';
import { interpolate, type Scope, ValueError, type Variables } from './interpolate.ts';

// `.env` and `env_file` syntax. Unlike `docker run --env-file`, it has quotes, comments after values, and variables.

const ESCAPES: Readonly<Record<string, string>> = {
  a: '\x07',
  b: '\b',
  f: '\f',
  n: '\n',
  r: '\r',
  t: '\t',
  v: '\v',
  '"': '"',
  '\\': '\\',
  $: '$$',
};
const ASSIGNMENT = /^\s*(?:export\s+)?([\p{L}\p{N}_.[\]-]+)\s*(?:[=:](.*))?$/su;

/** In references, `outer` wins over the file's own variables. Errors never quote a line, as it may hold a secret. */
export function parseEnvFile(
  file: { readonly path: string; readonly text: string; readonly raw?: boolean },
  outer: Variables,
  diagnostics: Diagnostics,
): Map<string, string> {
  const variables = new Map<string, string>();
  const lines = plainText(file.text).split('\n').entries();
  for (const [index, line] of lines) {
    if (/^\s*(#|$)/.test(line)) continue;
    const where = diagnostics.at(file.path, () => index + 1);
    const scope: Scope = {
      get: (name) => diagnostics.variable(outer, name) ?? variables.get(name),
      onUnset: (name) => diagnostics.unsetVariable(where, name),
    };
    diagnostics.attempt(where, () => {
      const [, name, rest] = ASSIGNMENT.exec(line) ?? [];
      if (name === undefined) throw new ValueError('expected NAME=VALUE');
      const nextLine = (): string | undefined => lines.next().value?.[1];
      const value =
        rest === undefined
          ? diagnostics.variable(outer, name)
          : file.raw
            ? rest
            : readValue(rest.trimStart(), nextLine, scope);
      diagnostics.spend(value?.length ?? 0);
      if (value !== undefined) variables.set(name, value);
    });
  }
  return variables;
}

function readValue(start: string, nextLine: () => string | undefined, scope: Scope): string {
  const [quote] = start;
  if (quote !== '"' && quote !== "'") return interpolate((start.split(' #')[0] ?? '').trimEnd(), scope);
  let quoted = '';
  for (let line: string | undefined = start.slice(1); line !== undefined; line = nextLine()) {
    const end = line.replace(/\\./g, '__').indexOf(quote);
    quoted += end < 0 ? `${line}\n` : line.slice(0, end);
    if (end < 0) continue;
    if (!/^\s*(#|$)/.test(line.slice(end + 1))) throw new ValueError('unexpected text after the closing quote');
    if (quote === "'") return quoted.replaceAll("\\'", "'");
    return interpolate(
      quoted.replace(/\\(.)/g, (whole, letter: string) => ESCAPES[letter] ?? whole),
      scope,
    );
  }
  throw new ValueError('a quote is not closed');
}

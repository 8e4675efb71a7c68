import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, join } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { decodeText } from '#model/plain-text.ts';

/** A saved connection to a cluster. `ca` is in PEM. */
export interface Context {
  readonly name: string;
  readonly hosts: readonly [string, ...string[]];
  readonly token?: string | undefined;
  readonly ca?: string | undefined;
}
export interface Contexts {
  readonly current: string;
  readonly contexts: readonly Context[];
}

/** The peer on this machine. */
export const DEFAULT_CONTEXT = 'default';

const contextsFile = (): string =>
  join(process.env.XDG_CONFIG_HOME || join(homedir(), '.config'), 'task-org', 'contexts.json');

const isContext = ({ name, hosts, token = '', ca = '' }: Context): boolean =>
  Array.isArray(hosts) && hosts.length > 0 && [name, token, ca, ...hosts].every((value) => typeof value === 'string');

export function readContexts(): Contexts {
  try {
    const saved = JSON.parse(decodeText(readFileSync(contextsFile())).trim()) as Contexts;
    if (typeof saved.current === 'string' && saved.contexts.every(isContext)) return saved;
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    if (code === 'ENOENT' || code === 'ENOTDIR') return { current: DEFAULT_CONTEXT, contexts: [] };
  }
  // The parser's message could quote a token.
  throw new TaskOrgError('invalid_input', `${contextsFile()} is damaged or unreadable`, {
    hint: 'repair or delete it; --context default works without it',
  });
}

export function writeContexts(contexts: Contexts): void {
  const file = contextsFile();
  mkdirSync(dirname(file), { recursive: true, mode: 0o700 });
  writeFileSync(`${file}.${process.pid}`, `${JSON.stringify(contexts, null, 2)}\n`, { mode: 0o600, flush: true });
  renameSync(`${file}.${process.pid}`, file);
}

/** Undefined for the default context. Throws not_found. */
export function findContext(name: string = readContexts().current): Context | undefined {
  if (name === DEFAULT_CONTEXT) return undefined;
  const context = readContexts().contexts.find((one) => one.name === name);
  if (!context) throw new TaskOrgError('not_found', `there is no context ${name}`, { hint: 'task-org context ls' });
  return context;
}

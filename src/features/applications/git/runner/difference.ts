import { mkdir, writeFile } from 'node:fs/promises';
import { dirname } from 'node:path';
import { shortList } from '#model/short-list.ts';
import type { StoredProject } from '#features/applications/compose/schemas.ts';
import { git } from '../git-program.ts';
import type { Checkout } from './checkout.ts';
import { variablesIn } from './env-files.ts';

// Describes what a commit changes, for the person who approves it. It shows no value of a variable or a secret.

const NAMES_SHOWN = 20;
/** A larger file is only named, like a binary one. */
const MAX_COMPARED_BYTES = 1024 ** 2;

/** A unified difference of two files or directories, which are called `name` in it. */
export async function differenceOfPaths(before: string, after: string, name: string): Promise<string> {
  const args = [
    'diff',
    '--no-index',
    '--no-ext-diff',
    '--no-color',
    '--no-prefix',
    '--no-renames',
    '--',
    before,
    after,
  ];
  // A difference is only shown, so one that is too long or takes too long must not keep the commit from being deployed.
  const options = { cwd: '/', accepts: 1, settings: [`core.bigFileThreshold=${MAX_COMPARED_BYTES}`] };
  const text = await git(args, options).catch(() => `${name}: changes, which are too long to be shown\n`);
  const withoutRoots = text.replaceAll(before.slice(1), name).replaceAll(after.slice(1), name);
  return withoutRoots.replace(/^(diff --git|index) .*\n/gm, '');
}

function differenceOfVariables(name: string, before: string, after: string): string {
  const [old, next] = [before, after].map((text) => variablesIn(text) ?? new Map<string, string>());
  const verbOf = (key: string): string | undefined =>
    old?.get(key) === next?.get(key) ? undefined : !old?.has(key) ? 'adds' : next?.has(key) ? 'changes' : 'removes';
  const byVerb = Map.groupBy(new Set([...(old?.keys() ?? []), ...(next?.keys() ?? [])]), verbOf);
  return [...byVerb].map(([verb, keys]) => (verb ? `${name}: ${verb} ${shortList(keys, NAMES_SHOWN)}\n` : '')).join('');
}

export async function differenceOfFiles(
  checkout: Checkout,
  before: StoredProject | undefined,
  after: StoredProject,
  isEncrypted: (name: string) => boolean,
): Promise<string> {
  const roles = new Map([...(before?.files ?? []), ...after.files].map(({ path, role }) => [path, role]));
  const paths = ['.texts/before', '.texts/after'].map((name) => checkout.scratch(name)) as [string, string];
  await mkdir(dirname(paths[0]), { recursive: true });
  const parts: string[] = [];
  for (const [name, role] of roles) {
    const [old = '', next = ''] = [before, after].map((one) =>
      one?.files.find(({ path }) => path === name)?.text.replace(/\r\n?/g, '\n'),
    );
    if (old === next) continue;
    if (role === 'env') parts.push(differenceOfVariables(name, old, next));
    else if (isEncrypted(name)) parts.push(`${name}: changes\n`);
    else {
      await Promise.all([writeFile(paths[0], old), writeFile(paths[1], next)]);
      parts.push(await differenceOfPaths(...paths, name));
    }
  }
  for (const [name, data] of Object.entries(after.resources))
    if (data !== before?.resources[name]) parts.push(`${name}: changes\n`);
  return parts.join('');
}

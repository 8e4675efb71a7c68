import { setTimeout as delay } from 'node:timers/promises';
import type { Session } from './session.ts';

// The trash, as its user sees it through the command line.

const LISTINGS = 10;
const WAY_BACK = /task-org (restore \S+ --trash (\w+))$/gm;

export interface TrashEntry {
  readonly id: string;
  readonly name: string;
}

/** The last command that the output names for bringing something back. */
export function namedWayBack(output: string): { readonly args: string[]; readonly id: string } | undefined {
  const [, command, id] = [...output.matchAll(WAY_BACK)].at(-1) ?? [];
  return command && id ? { args: command.split(' '), id } : undefined;
}

/** The entries of the session's project, newest first. A release without a trash has none. */
export async function listTrash(session: Session): Promise<TrashEntry[]> {
  const { cluster, project } = session;
  for (let attempt = 1; attempt <= LISTINGS; attempt++) {
    await cluster.whole;
    const { code, output } = await session.execute({ args: ['restore', '--trash', '--format', 'json'], isQuiet: true });
    if (code === 2) return [];
    if (code === 0) {
      const entries = (output.match(/^\{.*/gm) ?? [])
        .map((line): TrashEntry => JSON.parse(line))
        .map(({ id, name }) => ({ id: String(id), name }))
        .filter(({ name }) => name.startsWith(project.name) || name === project.otherName);
      session.log(
        `  (the trash has ${entries.map(({ id, name }) => `${name} as ${id}`).join(', ') || 'nothing of it'})`,
      );
      return entries;
    }
    await delay(1_000);
  }
  return session.fail('refused', `the trash could not be listed ${LISTINGS} times`);
}

/** The trash has a limit, so a sequence that has ended makes room. The others show that only these entries are deleted. */
export async function emptyTrash(session: Session): Promise<void> {
  for (const name of new Set((await listTrash(session)).map((entry) => entry.name)))
    await session.execute({ args: ['df', '--empty-trash', name, '--yes'] });
}

import { existsSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { peerProgram } from '#chaos/scenario/peer-command.ts';

/** The value of `--dist`, or else the directory of this build. */
export function distDirectory(text: string | undefined): string {
  const dist = resolve(text ?? dirname(peerProgram()));
  if (!existsSync(join(dist, 'task-org.js')))
    throw new Error(`--dist: ${dist} has no task-org.js; name a build's dist directory`);
  return dist;
}

export function oneOf<T extends string>(name: string, text: string, choices: readonly T[]): T {
  const choice = choices.find((one) => one === text);
  if (choice === undefined) throw new Error(`--${name} is one of ${choices.join(', ')}, not '${text}'`);
  return choice;
}

export function number(name: string, text: string, least: number, most: number): number {
  const value = Number(text);
  if (!/^\d+$/.test(text) || value < least || value > most)
    throw new Error(`--${name} is a number from ${least} to ${most}, not '${text}'`);
  return value;
}

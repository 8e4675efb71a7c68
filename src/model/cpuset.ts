import { Type } from 'typebox';
import type { FieldIssue } from './errors.ts';

const MAX_CORES = 4096;

/** Core numbers, ascending. They count the cores that the peer may use from 0, which normally gives the kernel's numbers. */
export const Cpuset = Type.Array(Type.Integer({ minimum: 0, maximum: MAX_CORES - 1 }), {
  minItems: 1,
  maxItems: MAX_CORES,
});

export const CPUSET_EXPECTED = `expected cores from 0 to ${MAX_CORES - 1}, such as 0-2,5`;

/** Reads `0-2,5`. Undefined if the text is no such list. */
export function parseCpuset(text: string): number[] | undefined {
  const cores = new Set<number>();
  for (const part of text.split(',')) {
    const match = /^(\d{1,4})(?:-(\d{1,4}))?$/.exec(part.trim());
    const [first, last] = [Number(match?.[1]), Number(match?.[2] ?? match?.[1])];
    if (!(first <= last && last < MAX_CORES)) return undefined;
    for (let core = first; core <= last; core++) cores.add(core);
  }
  return [...cores].sort((a, b) => a - b);
}

/** The CPU fields of a task document. A cpuset reserves as many cores as it names. */
export function readCpus(
  doc: { readonly cpus?: number | string; readonly cpuset?: string },
  issues: FieldIssue[],
): { cpus: number; cpuset?: number[] } {
  const cpus = Number(doc.cpus ?? 0);
  if (!doc.cpuset) return { cpus };
  const cpuset = parseCpuset(doc.cpuset);
  if (cpuset === undefined) issues.push({ path: 'cpuset', message: CPUSET_EXPECTED });
  else if (cpus !== 0 && cpus !== cpuset.length)
    issues.push({
      path: 'cpuset',
      message: `names ${cpuset.length} cores, but ${cpus} are requested; leave out one of the two`,
    });
  return cpuset === undefined ? { cpus } : { cpus: cpuset.length, cpuset };
}

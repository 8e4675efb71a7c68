import type { MemberPair, MemberPaths } from './reachability/schemas.ts';

const PATH_WORDS = { direct: 'direct', relayed: 'relayed', none: 'not connected', unknown: 'unknown' } as const;

export const describePath = ({ path, relay }: MemberPair): string =>
  relay === null ? PATH_WORDS[path] : `relayed by ${relay}`;

export const describeRoundTrip = ({ roundTripMs: ms }: MemberPair): string =>
  ms === null ? '' : `${ms.toFixed(ms < 10 ? 1 : 0)} ms`;

/** The counts, and then a line for each thing that the pairs leave out. */
export function summarizePaths({ pairs, only, omitted, silent }: MemberPaths): string[] {
  const counts = Object.entries(PATH_WORDS).flatMap(([kind, words]) => {
    const count = pairs.filter(({ path }) => path === kind).length;
    return count > 0 ? `${count} ${words}` : [];
  });
  if (omitted > 0) counts.push(`${omitted} not measured`);
  return [
    counts.join(', ') || 'no other member is connected',
    ...(only === null ? [] : [`in a cluster of this size, only the connections of ${only} are shown`]),
    ...(silent.length === 0 ? [] : [`unknown: no report from ${silent.join(', ')}`]),
  ];
}

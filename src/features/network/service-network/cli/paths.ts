import { print, printTable } from '#terminal/output.ts';
import type { MemberPair, MemberPaths } from '../reachability/schemas.ts';
import { describePath, describeRoundTrip, summarizePaths } from '../text.ts';

/** All pairs of eight members. */
const MAX_ROWS = 28;

export function printPaths(paths: MemberPaths): void {
  const lines = summarizePaths(paths);
  print(`\n${lines.map((line) => `pairs     ${line}`).join('\n')}`);
  if (paths.pairs.length === 0) return;
  print('');
  printTable<MemberPair>(
    [
      { title: 'MEMBER', value: ({ members }) => members[0] ?? '' },
      { title: 'PEER', value: ({ members }) => members[1] ?? '', priority: 'key' },
      { title: 'PATH', value: describePath, priority: 'high' },
      { title: 'DIALLED BY', value: (pair) => pair.dialledBy ?? '', priority: 'low' },
      { title: 'ADDRESS', value: (pair) => pair.address ?? '' },
      { title: 'ROUND TRIP', value: describeRoundTrip, priority: 'high' },
    ],
    paths.pairs.slice(0, MAX_ROWS),
  );
  if (paths.pairs.length > MAX_ROWS) print(`and ${paths.pairs.length - MAX_ROWS} more; --format json lists all`);
}

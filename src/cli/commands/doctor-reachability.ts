import { type Finding, ok, warning } from '#features/cluster/local-install/model.ts';
import type { Reachability } from '#features/network/service-network/schemas.ts';
import { formatAddress } from '#model/peer-address.ts';
import { shortList } from '#model/short-list.ts';

const CHECK = 'reach';
const MAX_NAMES = 5;
const FAILURES = {
  other: 'leads to another peer',
  refused: 'refuses connections',
  'no-answer': 'does not answer',
} as const;

const note = (detail: string, remedy: string): Finding => ({ check: CHECK, status: 'note', detail, remedy });

const list = (names: readonly string[]): string => shortList([...new Set(names)], MAX_NAMES);

function judgeDialling({ tests, dialledBy, outbound }: Reachability): Finding {
  const reached = tests.flatMap(({ by, addresses }) =>
    addresses.filter(({ result }) => result === 'reached').map(({ address }) => ({ by, address })),
  );
  const failed = tests.map(({ by }) => by).filter((by) => !reached.some((one) => one.by === by));
  const diallers = [...reached.map(({ by }) => by), ...dialledBy.filter((by) => !failed.includes(by))];
  if (tests.length === 0)
    return note(
      `not tested: no directly connected member answered${diallers.length > 0 ? `; ${list(diallers)} dialled this machine earlier` : ''}`,
      'try again in a few seconds',
    );
  const at = reached.length > 0 ? ` at ${list(reached.map(({ address }) => formatAddress(address)))}` : '';
  const can = diallers.length > 0 ? [`${list(diallers)} can dial this machine${at}`] : [];
  if (failed.length === 0) return ok(CHECK, can.join());
  const cannot = [...can, `${list(failed)} cannot dial this machine`].join('; ');
  if (outbound > 0) return ok(CHECK, `${cannot}: it is behind NAT or a firewall and connects outwards, which is fine`);
  return warning(
    CHECK,
    `${cannot} any more, and it has dialled no member itself`,
    'open or forward its peer port (7420/tcp) before the connections break',
  );
}

function judgeAnnounced({ announced, tests }: Reachability): Finding[] {
  return announced.flatMap((address) => {
    const tried = tests.flatMap(({ by, addresses }) =>
      addresses.filter((one) => one.address === address).map(({ result }) => ({ by, result })),
    );
    const result = tried.find((one) => one.result === 'reached')?.result ?? tried[0]?.result;
    if (result === undefined || result === 'reached') return [];
    return warning(
      CHECK,
      `the announced address ${formatAddress(address)} ${FAILURES[result]} (tested by ${list(tried.map(({ by }) => by))})`,
      'open or forward that port to this machine, or correct the setting announce',
    );
  });
}

/** The fast port refuses connections while nothing uses it, so only a port that drops them is reported. */
function judgeFastPort({ tests }: Reachability): Finding[] {
  const test = tests.find(({ fastPort }) => fastPort?.result === 'no-answer');
  if (!test?.fastPort) return [];
  const detail = `${test.by} gets no answer from the optional fast port; replication and transfers work without it`;
  return [note(detail, `for more throughput, open ${test.fastPort.port}/tcp`)];
}

function judgeRelayed({ relayed }: Reachability): Finding[] {
  return [...Map.groupBy(relayed, ({ relay }) => relay)].map(([relay, paths]) =>
    note(
      `traffic to ${list(paths.map(({ member }) => member))} is relayed by ${relay}, which is slower`,
      'for a direct path, open or forward both 7420/tcp and the tunnel port (7500/udp) at either end',
    ),
  );
}

/** What other members found when they dialled this machine. */
export function judgeReachability(found: Reachability): Finding[] {
  if (found.members === 0) return [{ check: CHECK, status: 'note', detail: 'not tested: there is no other member' }];
  if (found.connected > 0)
    return [judgeDialling(found), ...judgeAnnounced(found), ...judgeFastPort(found), ...judgeRelayed(found)];
  return [
    warning(
      CHECK,
      'this machine can dial no member, and none has dialled it',
      'at least one running member must accept connections from all others on its peer port (7420/tcp); behind NAT, forward that port and set announce',
    ),
  ];
}

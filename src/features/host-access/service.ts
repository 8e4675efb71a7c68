import { access } from 'node:fs/promises';
import {
  bindGrants,
  ENGINE_SOCKETS,
  grantPath,
  HOST_ACCESS_LIMITS,
  type HostAccess,
  missingGrants,
} from '../../model/host-access.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { enforceAllowList, localPath } from './enforce.ts';

export { enforceAllowList };

const SCAN_EVERY_MS = 1000;

export interface HostAccessService extends FeatureService {
  /** For this machine's facts. Undefined if it allows nothing. */
  facts(): HostAccess | undefined;
}

export function createHostAccessService({
  settings: { allow },
  driver: { peer },
  onHostChanged,
}: FeatureContext): HostAccessService {
  // Known before the first scan, or a task that is submitted right after the start would be refused.
  let facts: HostAccess | undefined = allow.length > 0 ? { allow, paths: [] } : undefined;
  let timer: NodeJS.Timeout | undefined;
  let stopped = false;
  const listed = [
    ...allow.filter((grant) => grant.startsWith('/')).map(grantPath),
    ...(allow.includes('engine-socket') ? ENGINE_SOCKETS : []),
  ];

  // One call at a time: a hung network mount must not take up the whole I/O thread pool.
  async function scan(): Promise<void> {
    const binds = [...peer.state().tasks.values()].flatMap(({ spec }) => spec.binds ?? []);
    const wanted = binds
      .filter((bind) => missingGrants(bindGrants(bind), allow).length === 0)
      .map(({ source }) => source);
    const paths: string[] = [];
    for (const path of new Set([...listed, ...wanted.sort()])) {
      if (path.length > HOST_ACCESS_LIMITS.pathLength || paths.length === HOST_ACCESS_LIMITS.paths) continue;
      await access(localPath(path)).then(
        () => paths.push(path),
        () => {},
      );
    }
    if (stopped) return;
    if (facts?.paths.join('\0') !== paths.join('\0')) {
      facts = { allow, paths };
      onHostChanged();
    }
    timer = setTimeout(() => void scan(), SCAN_EVERY_MS);
  }

  if (allow.length > 0) void scan();
  return {
    facts: () => facts,
    preStart: async (replica) => ({ ...replica, spec: await enforceAllowList(replica.spec, allow) }),
    stop: () => {
      stopped = true;
      clearTimeout(timer);
    },
  };
}

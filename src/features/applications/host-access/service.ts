import { resolve } from 'node:path';
import { pathReports } from '#core/master/host-paths.ts';
import {
  grantedTo,
  granteeIn,
  granteeWithId,
  grantsIndex,
  OWN_GRANTS_VERSION,
  ownGrants,
} from '#core/state/host-grants.ts';
import { sameValue } from '#core/state/stable.ts';
import { pollUntil } from '#driver/retry.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { granteeOf, HOST_ACCESS_LIMITS, type HostAccess, missingGrants, requiredGrants } from '#model/host-access.ts';
import { creationObstacle, isUnreported, localDataPaths, overlaps } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { needsShare, type ShareReport } from '#model/shares.ts';
import type { Bind, Share } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { dataDirectoryPaths, expectOutside, hideDataDirectory } from './data-directory.ts';
import { watchDeadMounts } from './dead-mounts.ts';
import { type CreationCheck, enforceAllowList, expectUsable } from './enforce.ts';
import { OwnMounts } from './own-mounts.ts';
import { allowRoutes, type IsLocalRequest } from './routes.ts';
import { inScanOrder, scanPaths } from './scan.ts';
import { shareFault, shareViews } from './share-problems.ts';
import { answerSurvey, METHOD_INSPECT } from './survey.ts';
import { withHomeTimeZone } from './time-zone.ts';

export { allowsTarget } from './enforce.ts';
export { examine, resolveLocalLinks } from './inspect.ts';
export { mayHangAt, mountOf } from './mount-table.ts';
export { locateData } from './locate.ts';
export { type MachinePaths, survey } from './survey.ts';
export { dataDirectoryPaths, OwnMounts };

const SCAN_EVERY_MS = 1000;
/** A report of many paths is renewed less often, by this much for each. */
const SCAN_PAUSE_PER_PATH_MS = 2;
/** Other machines look at a new task's paths in their next scan. */
const REPORT_WAIT_MS = 5 * SCAN_EVERY_MS;
const REPORT_POLL_MS = 100;
const ENGINE_WAIT_MS = 2000;
const MAX_NAMED_TASKS = 5;
const SHARE_CHECK = { kind: 'share', everyMs: 5000, raiseAfterMs: 10_000 };

export interface HostAccessService extends FeatureService {
  /** Returns the host access for this machine's facts. */
  facts(): HostAccess;
  /** Checks a spec as before any start. Returns it with its links resolved, its shares as binds, and the data directory covered. */
  provide(spec: TaskSpec): Promise<TaskSpec>;
}

export function createHostAccessService(
  { allowList, driver, dataDir, notices, onHostChanged, runtime }: FeatureContext,
  isLocal: IsLocalRequest,
  secretValue: (name: string) => Buffer,
): HostAccessService {
  const { peer } = driver;
  const ownMounts = new OwnMounts(dataDir);
  const allowedTo = (spec: TaskSpec): readonly string[] => allowList.entries(granteeOf(spec));
  const deadMounts = watchDeadMounts({
    specOf: (taskId) => peer.state().tasks.get(taskId)?.spec,
    pidOf: async (replicaId) => {
      const signal = AbortSignal.timeout(ENGINE_WAIT_MS);
      return await (await runtime('docker')?.access?.(replicaId, signal))?.pid(signal);
    },
    canStart: (spec) => enforceAllowList(spec, allowedTo(spec)).then(Boolean, () => false),
    restart: (replicaId, reason) => driver.post({ type: 'runtime', event: { type: 'restart', replicaId, reason } }),
  });
  let found: Omit<HostAccess, 'allow'> = { paths: [] };
  let unreadable: string[] = [];
  let shareReports: ShareReport[] = [];
  let timer: NodeJS.Timeout | undefined;
  let isScanning = false;
  let stopped = false;

  async function scan(): Promise<void> {
    const specs = inScanOrder(peer.state().tasks.values());
    timer = undefined;
    isScanning = true;
    const index = grantsIndex(peer.state(), peer.self);
    const { errors, shares, ...detail } = await scanPaths(specs, allEntries(), {
      allowedTo,
      ...(clusterSupports(peer.state(), OWN_GRANTS_VERSION) && { maxPaths: HOST_ACCESS_LIMITS.reportedPaths }),
    });
    const failing = [...(await ownMounts.review(assignedShares)), ...(await deadMounts.review())];
    shareReports = [...failing, ...shares].slice(0, HOST_ACCESS_LIMITS.paths);
    const next = {
      ...detail,
      ...(shareReports.length > 0 && { shares: shareReports }),
      ...(index > 0 && { grantsIndex: index }),
    };
    unreadable = errors.slice(0, 1);
    isScanning = false;
    if (stopped) return;
    if (!sameValue(found, next)) {
      found = next;
      onHostChanged();
    }
    const pauseMs = SCAN_EVERY_MS + SCAN_PAUSE_PER_PATH_MS * (detail.paths.length + detail.missing.length);
    if (needsScan()) timer = setTimeout(() => void scan(), pauseMs);
  }

  /** What this machine allows anyone. */
  function allEntries(): string[] {
    const state = peer.state();
    const settings = { allow: [], acceptsGrants: allowList.acceptsGrants() };
    const own = [...ownGrants.all(state).keys()]
      .sort()
      .flatMap((id) => grantedTo(state, peer.self, settings, granteeWithId(id)));
    return [...allowList.entries(), ...own];
  }

  const hasNewGrants = (): boolean => grantsIndex(peer.state(), peer.self) !== (found.grantsIndex ?? 0);
  const needsScan = (): boolean =>
    allowList.entries().length > 0 || ownGrants.all(peer.state()).size > 0 || hasNewGrants() || ownMounts.isInUse();
  const assignedShares = (): Share[] => assignedSpecs().flatMap(({ shares = [] }) => shares);

  function rescan(): void {
    clearTimeout(timer);
    if (!isScanning) void scan();
  }

  function facts(): HostAccess {
    // The allow-list is reported before the first scan, so that a task submitted right after the peer's start is not refused.
    return { allow: allowList.configured(), ...found, acceptsGrants: allowList.acceptsGrants() };
  }

  function assignedSpecs(): TaskSpec[] {
    const { assignments, tasks } = peer.state();
    return [...(assignments.get(peer.self)?.values() ?? [])].flatMap(({ taskId }) => tasks.get(taskId)?.spec ?? []);
  }

  /** An update replaces a replica without a new placement, so the machine applies the scheduler's rule again. */
  async function checkCreation(spec: TaskSpec, { source, readOnly }: Bind): Promise<string | undefined> {
    const state = peer.state();
    const isWrittenHere = assignedSpecs().some(
      (other) => other.stack === spec.stack && localDataPaths(other).some((path) => overlaps(path, source)),
    );
    if (isWrittenHere || (!readOnly && (spec.onNodeLoss === 'wait' || spec.mode === 'global'))) return undefined;
    const isAlive = (id: NodeId): boolean => peer.members().get(id)?.status === 'alive';
    const others = () =>
      pathReports({ state, facts: peer.facts() }, isAlive, granteeOf(spec)).filter(({ id }) => id !== peer.self);
    const isPending = (): boolean => others().some((machine) => machine.isAlive && isUnreported(machine, source));
    await pollUntil(() => !isPending(), { everyMs: REPORT_POLL_MS, timeoutMs: REPORT_WAIT_MS });
    return creationObstacle(others(), source);
  }

  async function provide(given: TaskSpec, check?: CreationCheck): Promise<TaskSpec> {
    const hidden = given.binds === undefined ? [] : await dataDirectoryPaths(dataDir);
    const grantee = granteeIn(peer.state(), given);
    const resolved = await enforceAllowList(given, allowedTo(given), check, { hidden, grantee });
    const covered = await hideDataDirectory(resolved, dataDir, hidden);
    const spec = await withHomeTimeZone(
      { state: peer.state(), self: peer.self, dataDir: resolve(dataDir) },
      given,
      covered,
    );
    if (spec.shares === undefined) return spec;
    const binds = [...(spec.binds ?? [])];
    try {
      for (const share of spec.shares) {
        const password =
          share.password &&
          secretValue(share.password)
            .toString()
            .replace(/\r?\n$/, '');
        binds.push(await ownMounts.provide(share, password));
      }
    } finally {
      rescan();
    }
    return { ...spec, binds };
  }

  /** Removing an entry stops no container, so this problem names the tasks that still use a removed entry. */
  function revokedProblem(): string[] {
    const names = assignedSpecs().flatMap((spec) =>
      missingGrants(requiredGrants(spec), allowedTo(spec)).length > 0 ? spec.name : [],
    );
    const shown = [...new Set(names)].sort().slice(0, MAX_NAMED_TASKS).join(', ');
    return shown === ''
      ? []
      : [`the allow-list no longer covers ${shown}: a running container stays, but cannot start here again`];
  }

  allowList.onChange(() => {
    onHostChanged();
    rescan();
  });
  // Grants that come from an export or the trash do not change the index.
  const isScanDue = (): boolean => hasNewGrants() || (timer === undefined && ownGrants.all(peer.state()).size > 0);
  const unsubscribe = notices.subscribe(({ type }) => type === 'records-changed' && isScanDue() && rescan());
  if (needsScan()) rescan();
  return {
    facts,
    provide,
    views: shareViews(driver),
    checks: [
      {
        ...SHARE_CHECK,
        run: () => (shareReports.length === 0 ? 'healthy' : shareFault(assignedSpecs(), shareReports)),
      },
    ],
    routes: (app, api) => allowRoutes(app, api, allowList, isLocal),
    problems: () => [allowList.problem() ?? [], revokedProblem(), unreadable].flat(),
    onStream: (_from, method, payload, stream) =>
      method === METHOD_INSPECT ? answerSurvey(payload, stream, allowList.entries) : undefined,
    preStart: async (replica, { beforeRun }) => {
      const spec = await provide(replica.spec, (bind) => checkCreation(replica.spec, bind));
      // Fetching the image and the data can take long, and a share may be unmounted meanwhile.
      for (const bind of spec.binds?.filter(needsShare) ?? []) beforeRun?.(async () => void (await expectUsable(bind)));
      return { ...replica, spec };
    },
    // An early answer for the usual case. The machine that starts the task checks again, and follows links.
    verifySpec: async ({ binds = [] }, before) => {
      const added = binds.filter((bind) => !before?.binds?.some((one) => sameValue(one, bind)));
      const hidden = added.length === 0 ? [] : [resolve(dataDir), ...(await dataDirectoryPaths(dataDir))];
      for (const bind of added) expectOutside(hidden, bind);
    },
    onReplicaEvent: deadMounts.onEvent,
    onRemoved: () => ownMounts.unmountAll(),
    stop: () => {
      stopped = true;
      unsubscribe();
      clearTimeout(timer);
    },
  };
}

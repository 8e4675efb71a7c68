import { createHostMetrics } from '#adapters/host/host-metrics.ts';
import { otherTerms } from '#core/lease/terms.ts';
import type { HostFacts } from '#core/peer/types.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import type { Log } from '#ports/log.ts';
import type { NoticeBus } from '#services/api/context.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { AgentAdapters } from './adapters.ts';
import { type HostWatch, probeAddresses, watchHost } from './host-watch.ts';
import { isRecordOutdated, publishedAddresses } from './member-addresses.ts';
import { createImageFacts } from './image-facts.ts';
import type { AgentPeer } from './peer.ts';
import { peerConfigOf } from './restore.ts';
import { engineProblemsOf } from './engine-problem.ts';
import type { HostAccess } from '#model/host-access.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { readEngineDevices } from '#adapters/docker/engine-devices.ts';
import { MAX_DEVICES } from '#adapters/host/devices.ts';
import { cpuVariant } from '#adapters/host/cpu-variant.ts';
import { emulatedPlatforms } from '#adapters/host/emulation.ts';
import { clusterVersion } from '#model/cluster-version.ts';
import { isHiddenFromEngine } from '#features/cluster/local-install/service.ts';
import { missingForReplication } from '#features/data/replication/service.ts';
import { chooseChecks, startMachineMonitor } from './machine-monitor.ts';

/** Facts are published more often than programs are installed or modules loaded. */
const REPLICATION_CHECK_MS = 10_000;
const ENGINE_DEVICES_CHECK_MS = 60_000;

/** What this machine is and can do, and why not all, told to the others by its peer. */
export async function publishHostFacts(deps: {
  readonly settings: PeerSettings;
  readonly dataDir: string;
  readonly name: string;
  readonly adapters: AgentAdapters;
  readonly peer: AgentPeer;
  readonly features: readonly FeatureService[];
  readonly hostAccess: () => HostAccess | undefined;
  readonly notices: NoticeBus;
  readonly log: Log;
}): Promise<HostWatch> {
  const { settings, dataDir, name, log } = deps;
  const { boot, clock, supervisors, runtimes, transport } = deps.adapters;
  const { driver, runtimeDriver } = deps.peer;
  const loopbackOnly = settings.listen.every((a) => a.includes('/127.'));
  const engineProblems = engineProblemsOf(
    () => runtimes.some((r) => r.kind === 'docker') && !runtimeDriver.available().includes('docker'),
  );
  const leaseProblems = (): readonly string[] => otherTerms(settings.lease, driver.peer.state().cluster);
  let version = clusterVersion(driver.peer.state());
  let latest: HostFacts | undefined;
  let replication = { isPossible: false, checkedAt: Number.NEGATIVE_INFINITY };
  /** Undefined until the engine has answered. */
  let isHidden = runtimes.some(({ kind }) => kind === 'docker') ? undefined : false;
  async function askEngine(): Promise<void> {
    isHidden = await isHiddenFromEngine(dataDir).catch(() => isHidden);
    if (isHidden && latest) post(latest);
  }
  function canReplicate(): boolean {
    if (settings.witness) return false;
    if (performance.now() - replication.checkedAt > REPLICATION_CHECK_MS) {
      replication = { isPossible: missingForReplication().length === 0, checkedAt: performance.now() };
      if (replication.isPossible && isHidden !== false) void askEngine();
    }
    return replication.isPossible && !isHidden;
  }
  let engineDevices: readonly string[] = [];
  let engineDevicesAt = Number.NEGATIVE_INFINITY;
  function refreshEngineDevices(): void {
    if (!runtimeDriver.available().includes('docker') || performance.now() - engineDevicesAt < ENGINE_DEVICES_CHECK_MS)
      return;
    engineDevicesAt = performance.now();
    void readEngineDevices(new EngineApi())
      .then((devices) => {
        const isChanged = devices.join() !== engineDevices.join();
        engineDevices = devices;
        if (isChanged && latest) post(latest);
      })
      .catch((error: unknown) => log.debug({ error: String(error) }, "the engine's devices were not read"));
  }
  const checks = chooseChecks(
    deps.features.flatMap((feature) => feature.checks ?? []),
    settings.checks.disabled,
  );
  const monitor = startMachineMonitor(
    checks.enabled,
    // Without reading the host again, which may hang on the very fault.
    { clock, log, onChange: () => latest && post(latest) },
  );
  let isRecording = false;
  function recordAddresses(addresses: readonly string[]): void {
    const { self } = transport;
    const recorded = driver.peer.state().peers.get(self)?.addresses;
    if (isRecording || !recorded || !isRecordOutdated(recorded, settings.announce, addresses)) return;
    isRecording = true;
    void driver
      .propose({ type: 'peer.update', by: self, at: clock.wall(), nodeId: self, patch: { addresses: [...addresses] } })
      .catch((error: unknown) => log.debug({ error: String(error) }, 'addresses not recorded yet'))
      .finally(() => {
        isRecording = false;
      });
  }
  function post(head: HostFacts): void {
    latest = head;
    recordAddresses(head.addresses);
    const hostAccess = deps.hostAccess();
    const onlyProcesses = !head.canFence && boot?.facts.selfTest.processGroup;
    const [room] = deps.features.flatMap((feature) => feature.room?.() ?? []);
    refreshEngineDevices();
    const resources = {
      ...head.resources,
      devices: [...engineDevices, ...head.resources.devices].slice(0, MAX_DEVICES),
      ...(room && { room }),
      ...(onlyProcesses && { canFenceProcesses: true as const }),
      ...(canReplicate() && { canReplicate: true as const }),
      ...(hostAccess && { hostAccess }),
    };
    const standbys = deps.features.flatMap((feature) => feature.standbys?.() ?? []);
    const faults = monitor.faults();
    driver.post({
      type: 'host-facts',
      head: { ...head, resources, ...(standbys.length > 0 && { standbys }), ...(faults.length > 0 && { faults }) },
    });
  }
  const variant = cpuVariant();
  const watch = await watchHost({
    settings,
    name,
    everyMs: peerConfigOf(settings).factsHeadMs,
    metrics: createHostMetrics({ dataDir }),
    images: createImageFacts({
      peer: driver.peer,
      runtimes: () => runtimes.filter(({ kind }) => runtimeDriver.available().includes(kind)),
      mayPull: settings.images.registry === 'fallback',
    }),
    available: runtimeDriver.available,
    addresses: () => publishedAddresses(settings.announce, transport.addresses()),
    bootProbe: () => probeAddresses(boot?.facts.probePort ?? 0, loopbackOnly),
    problems: () => [
      ...engineProblems(),
      ...supervisors.fenceProblems(),
      ...leaseProblems(),
      ...checks.problems,
      ...deps.features.flatMap((feature) => feature.problems?.() ?? []),
    ],
    emulates: emulatedPlatforms,
    cpuVariant: () => variant,
    canFence: () => boot?.facts.selfTest.ok === true,
    log,
    post,
  });
  // Some facts depend on the cluster version, which a joining peer learns only after its first report.
  deps.notices.subscribe(({ type }) => {
    if (type !== 'records-changed' || clusterVersion(driver.peer.state()) === version) return;
    version = clusterVersion(driver.peer.state());
    // At once, because a task that is submitted now is checked against the allow-list.
    if (latest !== undefined) post(latest);
    watch.changed();
  });
  return {
    changed: watch.changed,
    stop: () => {
      monitor.stop();
      watch.stop();
    },
  };
}

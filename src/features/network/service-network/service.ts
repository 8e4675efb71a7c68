import type { SlotKey } from '#core/lease/types.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { isConfined } from '#model/task-network.ts';
import { Ipv4 } from '#model/task-spec.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureService, Leftover } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { overlaps, rangeProblem } from './core/addresses.ts';
import { configure } from './core/commands.ts';
import { type Service, serviceDirectory } from './core/directory.ts';
import { configOf, machines } from './core/records.ts';
import { isWithheld } from './core/withheld.ts';
import { AddressReport, initialConfig, METHOD_ADDRESS, METHOD_IS_CONNECTED, METHOD_ROUTES } from './model.ts';
import { networkRoutes } from './routes.ts';
import type { ClosedPort, DockerNetworksView } from './schemas.ts';
import type { Member } from './service/who-answers.ts';
import { addressFault, dockerOnWarnings, internalWarnings } from './views.ts';
import { coalesce } from '#driver/coalesce.ts';
import { NETWORK_PROBLEM_PREFIX } from '#model/released/error-texts.ts';

export { createReachabilityService } from './reachability/service.ts';

const MAX_PROBLEMS = 16;
const ADDRESS_TIMEOUT_MS = 5000;

export interface NetworkService extends FeatureService {
  /** Where every task can be reached now. */
  directory(): Service[];
  /** Whether this machine's rules and addresses lead to its own replica of the slot, as far as that needs any. */
  isRouted(slot: SlotKey): boolean;
  /** The ingress ports of the service network that this machine cannot open. */
  closedPorts(): Promise<readonly ClosedPort[]>;
  /** Resolves once the engine's resolver no longer answers for the names of this machine's tasks. */
  hideNames(): Promise<void>;
}

/** Why this peer leaves its machine's network alone, if it does. */
function whyDisabled({ network, listen, witness }: PeerSettings): string | undefined {
  if (!network.enabled) return 'network.enabled is false';
  if (listen.every((address) => /^\/(ip4\/127\.|ip6\/::1\/)/.test(address))) return 'it listens only on loopback';
  return witness ? 'it is a witness' : undefined;
}

async function ownAddressReport({ settings }: FeatureContext, address: string): Promise<AddressReport> {
  const disabled = whyDisabled(settings);
  if (disabled) return { kind: 'unable', reason: `the service network is off, as ${disabled}` };
  return await (await import('./service/floating-address.ts')).reportAddress(address);
}

/** Asks a member whether it has a floating address or could take it. Undefined if it does not answer. */
export function askAboutAddress(
  ctx: FeatureContext,
  node: NodeId,
  address: string,
): Promise<AddressReport | undefined> {
  if (node === ctx.transport.self) return ownAddressReport(ctx, address);
  const options = { payload: encodeCbor(address), timeoutMs: ADDRESS_TIMEOUT_MS };
  return tryAsk(ctx.transport, node, METHOD_ADDRESS, checker(AddressReport), options);
}

export async function createNetworkService(ctx: FeatureContext): Promise<NetworkService> {
  const { peer } = ctx.driver;
  const disabled = whyDisabled(ctx.settings);
  const reconciler = disabled ? undefined : await (await import('./service/reconciler.ts')).openReconciler(ctx);
  const directory = (): Service[] =>
    reconciler?.directory() ??
    serviceDirectory({ self: peer.self, state: peer.state(), facts: peer.facts(), members: peer.members() });
  const values = initialConfig(ctx.settings);
  const refusals: string[] = [];
  let unsubscribe = (): void => {};

  const proposeSettings = coalesce(async () => {
    const isMissing = Object.keys(values).some((key) => !(key in configOf(peer.state())));
    if (!isMissing || refusals.length > 0) return;
    const answer = await ctx.driver.propose(
      configure.create({ by: peer.self, at: ctx.clock.wall() }, { values, overwrite: false }),
    );
    if (!answer.ok || answer.result.ok) return;
    refusals.push(`network.${answer.result.reason}`);
    ctx.log.error({ reason: answer.result.reason }, 'network settings refused');
  });

  const ownNetworks = async (): Promise<string[]> => (await reconciler?.ownNetworks().catch(() => [])) ?? [];
  const requireFreeRange = async (range: string): Promise<void> => {
    if (rangeProblem(range) !== undefined || range === configOf(peer.state()).range) return;
    const { used } = await (await import('./service/ranges.ts')).usedNetworks(ctx, await ownNetworks());
    const clash = used.find(({ network }) => overlaps(network, range));
    if (clash !== undefined)
      throw new TaskOrgError(
        'refused',
        `range: ${range} overlaps ${clash.network}, which ${clash.member} uses or routes; choose another`,
      );
  };

  const dockerNetworks = async (): Promise<DockerNetworksView> => {
    const list = async () => (await import('./service/docker-networks.ts')).listDockerNetworks();
    return { machine: ctx.name, networks: [], ...(reconciler && (await list().catch(() => undefined))) };
  };

  return {
    directory,
    isRouted: (slot) => reconciler?.isRouted(slot) ?? true,
    views: {
      slotFields: (task, slot) => addressFault(peer, task, slot),
      warnings: (spec, others) => [
        ...dockerOnWarnings(peer.state(), spec),
        ...internalWarnings(peer.state(), spec, others),
      ],
    },
    verifySpec: async (spec, before) => {
      if (!spec.networks?.some(({ address, lan }) => address ?? lan)) return;
      const living = [...peer.state().peers.keys()].filter(
        (node) => machines.get(peer.state(), node) && peer.members().get(node)?.status !== 'dead',
      );
      const { verifyAddresses } = await import('./service/verify-addresses.ts');
      await verifyAddresses(spec, before, (address) =>
        Promise.all(living.map((node) => askAboutAddress(ctx, node, address))),
      );
    },
    checks: reconciler?.checks ?? [],
    onRequest: (method, payload) => {
      if (method === METHOD_ADDRESS)
        return ownAddressReport(ctx, readMessage(payload, checker(Ipv4), method)).then(encodeCbor);
      if (method === METHOD_ROUTES) return ownNetworks().then(encodeCbor);
      return method === METHOD_IS_CONNECTED
        ? Promise.resolve(encodeCbor(reconciler?.isConnected() ?? false))
        : undefined;
    },
    applyDeadlines: async () => reconciler?.applyDeadlines(),
    hideNames: async () => reconciler?.syncHostnames(),
    closedPorts: async () => reconciler?.closedPorts() ?? [],
    routes: (app, api) => networkRoutes(app, api, directory, requireFreeRange, dockerNetworks),
    problems: () =>
      [...refusals, ...(reconciler?.problems ?? [])]
        .slice(0, MAX_PROBLEMS)
        .map((problem) => NETWORK_PROBLEM_PREFIX + problem),
    preStart: async (replica, { signal, beforeRun }) => {
      if (reconciler !== undefined) return reconciler.attach(replica, signal, beforeRun);
      const { spec } = replica;
      if (!isConfined(spec) && (spec.address === undefined || isWithheld(peer.state(), spec.address))) return replica;
      throw new TaskOrgError(
        'runtime_failed',
        `${isConfined(spec) ? 'a network that limits access' : 'a floating address'} needs the service network, which is off on this peer: ${disabled}`,
      );
    },
    start: () => {
      unsubscribe = ctx.notices.subscribe((notice) => {
        if (notice.type === 'records-changed' || notice.type === 'role') void proposeSettings();
        reconciler?.onNotice(notice);
      });
      void proposeSettings();
      reconciler?.start();
    },
    stop: async () => {
      unsubscribe();
      await reconciler?.stop();
    },
    onRemoved: async () => reconciler?.remove(),
  };
}

export const whoAnswers = async (members: readonly Member[], addresses: readonly string[]): Promise<string[]> =>
  (await import('./service/who-answers.ts')).whoAnswers(members, addresses);

export const removeAbandonedNetwork = async (clusterId: string): Promise<void> =>
  (await import('./service/abandoned.ts')).removeAbandonedNetwork(clusterId);

export const networkLeftovers = async (clusterId: string, dataDir: string): Promise<Leftover[]> =>
  (await import('./service/abandoned.ts')).networkLeftovers(clusterId, dataDir);

export const readFirewallRules = async (): Promise<Record<'ipv4' | 'ipv6', readonly string[]>> =>
  (await import('./service/iptables.ts')).readFirewallRules();

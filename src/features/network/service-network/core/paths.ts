import type { NodeId } from '#model/ids.ts';
import { type CheckResult, FAULT_LIMITS } from '#model/machine-faults.ts';
import type { CompleteConfig } from '../model.ts';

// Which machines to probe through the service network, and whose fault a failure is. README.md gives the reasoning.

/** A new target must have learnt of us and shaken hands, which WireGuard retries every 5 s. */
const SETTLE_MS = 10_000;
/** Probes in a row that make a path broken. */
const LOST_PROBES = 4;
/** Higher, because one lost packet looks the same. */
const SMALL_ONLY_PROBES = 10;
/** A round also probes the target that answered last. */
const PER_ROUND = { failing: 3, others: 2 } as const;
/** This many targets must fail before a machine blames itself, or all if there are fewer. */
const TARGETS_TRIED = 8;
const MAX_NAMES = 3;

export interface Target {
  readonly node: NodeId;
  readonly name: string;
  /** Changes whenever the path has to be set up again. */
  readonly key: string;
  /** Membership doubts that it is alive. It does not count meanwhile, but its history is kept. */
  readonly isSuspect: boolean;
  /** It reports a fault of its own that explains a failure. */
  readonly isFaulty: boolean;
  /** What lies between the two, if anything: NAT, or no direct connection at all. */
  readonly obstacle?: 'nat' | 'relayed' | undefined;
  /** The name of the machine that forwards to it. */
  readonly forwarder?: string | undefined;
}

/** `small-only`: a full-size packet got no answer, but a small one did. `unknown`: the probe says nothing about the path. */
export type ProbeResult = 'answered' | 'small-only' | 'lost' | 'unknown';

interface Path {
  target: Target;
  readonly since: number;
  /** Rounds, or 0 for never. */
  probedIn: number;
  answeredIn: number;
  /** Probes in a row with that result. */
  lost: number;
  smallOnly: number;
}

type Settings = Pick<CompleteConfig, 'transport' | 'port'> & { readonly overlaps?: readonly unknown[] };

const USE_WIREGUARD = 'task-org network configure --transport wireguard';

function remedyFor({ transport, port, overlaps = [] }: Settings, { obstacle, forwarder }: Target): string {
  if (overlaps.length > 0) return 'remove the route that overlaps the range, or choose another range';
  if (forwarder !== undefined)
    return `${forwarder} forwards this traffic, so it must reach both machines, and its forward chains must accept the range`;
  if (obstacle !== undefined && transport !== 'wireguard')
    return `NAT or a firewall lies between the machines, which the transport ${transport} cannot cross: run ${USE_WIREGUARD}`;
  if (obstacle === 'relayed')
    return 'neither can dial the other, so add a machine that both reach to forward for them; it must run Docker and not be a witness';
  if (obstacle === 'nat')
    return `NAT lies between the machines: let UDP port ${port} reach the one whose peer port is dialled (ADDRESS in task-org network status), through its firewall and router`;
  return transport === 'routes'
    ? `let the network between the machines carry their container subnets, or use ${USE_WIREGUARD}`
    : `open UDP port ${port} between the machines, in both directions`;
}

/** At most two, which fit into a fault. Those for direct paths come first, since forwarded ones depend on them. */
function remediesFor(settings: Settings, paths: readonly Path[]): string {
  const targets = paths.map(({ target }) => target).sort((a, b) => Number(!!a.forwarder) - Number(!!b.forwarder));
  return [...new Set(targets.map((target) => remedyFor(settings, target)))].slice(0, 2).join('; ');
}

export function namesOf(paths: readonly { readonly target: Target }[]): string {
  const names = paths.map(({ target }) => target.name).sort();
  return names.slice(0, MAX_NAMES).join(', ') + (names.length > MAX_NAMES ? ' and others' : '');
}

/** This machine's paths to the others. */
export class Paths {
  #paths = new Map<NodeId, Path>();
  #round = 0;
  /** Rounds with a lost probe since the last answer from anybody. */
  #silentRounds = 0;

  /** `targets`: the other living machines on the service network. Returns at most 6 of them to probe. */
  startRound(targets: readonly Target[], now: number): NodeId[] {
    this.#round++;
    this.#paths = new Map(
      targets.map((target) => {
        const known = this.#paths.get(target.node);
        const fresh = { since: now, probedIn: 0, answeredIn: 0, lost: 0, smallOnly: 0 };
        return [target.node, { ...(known?.target.key === target.key ? known : fresh), target }];
      }),
    );
    if (![...this.#paths.values()].some(({ lost }) => lost > 0)) this.#silentRounds = 0;
    const due = this.#counted()
      .filter(({ since }) => now - since >= SETTLE_MS)
      .sort((a, b) => a.probedIn - b.probedIn);
    const isFailing = ({ lost, smallOnly }: Path): boolean => lost + smallOnly > 0;
    const [best] = due
      .filter((one) => one.answeredIn > 0 && one.lost === 0)
      .sort((a, b) => b.answeredIn - a.answeredIn);
    const rest = due.filter((one) => one !== best);
    return [
      ...(best ? [best] : []),
      ...rest.filter(isFailing).slice(0, PER_ROUND.failing),
      ...rest.filter((one) => !isFailing(one)).slice(0, PER_ROUND.others),
    ].map(({ target }) => target.node);
  }

  endRound(results: ReadonlyMap<NodeId, ProbeResult>): void {
    const seen = new Set(results.values());
    if (seen.has('answered') || seen.has('small-only')) this.#silentRounds = 0;
    else if (seen.has('lost')) this.#silentRounds++;
    for (const [node, result] of results) {
      const path = this.#paths.get(node);
      if (path === undefined) continue;
      path.probedIn = this.#round;
      if (result === 'answered' || result === 'small-only') path.answeredIn = this.#round;
      path.lost = result === 'lost' ? path.lost + 1 : 0;
      if (result !== 'lost') path.smallOnly = result === 'small-only' ? path.smallOnly + 1 : 0;
    }
  }

  /** Whether this machine reaches no other. A single failing target proves nothing: either end may be at fault. */
  isolation(settings: Settings): CheckResult {
    if (this.#silentRounds === 0) return 'healthy';
    if (!this.#isIsolated()) return 'unknown';
    return {
      affects: ['service-network'],
      cause: 'it reaches no other machine through the service network',
      remedy: remediesFor(
        settings,
        this.#counted().filter(({ lost }) => lost > 0),
      ),
    };
  }

  /** Failing paths that neither end's own fault explains. */
  brokenPaths(settings: Settings): CheckResult {
    const broken = this.#counted().filter(({ lost, target }) => lost >= LOST_PROBES && !target.isFaulty);
    if (broken.length === 0 || this.#isIsolated()) return 'healthy';
    return {
      affects: [],
      unreachable: broken.slice(0, FAULT_LIMITS.unreachable).map(({ target }) => target.node),
      cause: `it does not reach ${namesOf(broken)} through the service network`,
      remedy: remediesFor(settings, broken),
    };
  }

  /** The direct paths whose last probe was lost, unless a fault of either end explains it. */
  failingDirectly(): NodeId[] {
    const failing = this.#counted().filter(({ lost, target }) => lost > 0 && !target.isFaulty && !target.forwarder);
    return this.#isIsolated() ? [] : failing.map(({ target }) => target.node);
  }

  packetSize(): CheckResult {
    const narrow = this.#counted().filter(({ smallOnly }) => smallOnly >= SMALL_ONLY_PROBES);
    if (narrow.length === 0) return 'healthy';
    return {
      affects: [],
      cause: `full-size packets to ${namesOf(narrow)} are lost on the service network, while small ones arrive`,
      remedy: 'lower the MTU of the network interface at either end to what the network between them carries',
    };
  }

  #counted(): Path[] {
    return [...this.#paths.values()].filter(({ target }) => !target.isSuspect);
  }

  #isIsolated(): boolean {
    // A target whose last probe was `unknown` is left out. One that has not been tried yet may still answer.
    // A forwarded path fails with the path to its forwarder, so it is no further evidence.
    const telling = this.#counted().filter(
      (one) => !one.target.forwarder && (one.lost > 0 || one.probedIn === one.answeredIn),
    );
    const lost = telling.filter((one) => one.lost > 0);
    return (
      this.#silentRounds >= LOST_PROBES &&
      lost.length >= Math.min(telling.length, TARGETS_TRIED) &&
      lost.filter((one) => one.lost > 1).length > 1
    );
  }
}

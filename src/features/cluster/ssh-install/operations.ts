import { inParallel } from '#driver/in-parallel.ts';
import { Poll } from '#terminal/poll.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { type ServiceStatus, whyNotReady } from '#features/cluster/local-install/client.ts';
import type { MissingPackages } from './packages.ts';
import type { ClusterSource } from '#features/network/sites/client.ts';
import { type RemoteCli, sshSource } from './cluster-source.ts';

// `cluster up`, `down` and `upgrade`. They keep no state: each run starts from what the hosts report.

export interface Machine extends RemoteCli {
  readonly label: string;
  /** Copies this release, unless it is there. Does not touch a running peer. */
  ship(): Promise<void>;
  status(): Promise<ServiceStatus>;
  missingPackages(): Promise<MissingPackages>;
  installPackages(script: string): Promise<void>;
  isCurrent(status: ServiceStatus): boolean;
  /** Runs this release with the file's options. Restarts the peer only if that is a change. */
  install(token?: string): Promise<void>;
  start(): Promise<void>;
  token(status: ServiceStatus): Promise<string>;
  uninstall(): Promise<string>;
}

export interface PackageOffer {
  /** Gets one line for each host. Nothing is installed unless it resolves to true. */
  consent(lines: readonly string[]): Promise<boolean>;
  warn(line: string): void;
}

export interface HostResult {
  readonly host: string;
  readonly result:
    | 'created'
    | 'joined'
    | 'started'
    | 'upgraded'
    | 'current'
    | 'unchanged'
    | 'stopped'
    | 'skipped'
    | 'failed';
  readonly detail: string;
}

const PARALLEL = 8;
const POLL_MS = 1000;

class Report {
  readonly #results = new Map<Machine, HostResult>();

  constructor(machines: readonly Machine[], skippedBecause: string) {
    for (const machine of machines) this.set(machine, 'skipped', skippedBecause);
  }

  get rows(): HostResult[] {
    return [...this.#results.values()];
  }

  /** The first failure of a machine is final. */
  set(machine: Machine, result: HostResult['result'], detail = ''): void {
    if (this.#results.get(machine)?.result === 'failed') return;
    this.#results.set(machine, { host: machine.label, result, detail });
  }

  /** Records each failure, and returns the other machines in their order. */
  async each(
    machines: readonly Machine[],
    step: (machine: Machine) => Promise<unknown>,
    parallel = PARALLEL,
  ): Promise<Machine[]> {
    await inParallel(machines, parallel, (machine) =>
      step(machine).catch((cause: unknown) => {
        const { message, hint } = toTaskOrgError(cause);
        this.set(machine, 'failed', hint === undefined ? message : `${message}; ${hint}`);
      }),
    );
    return machines.filter((machine) => this.#results.get(machine)?.result !== 'failed');
  }
}

async function untilReady(machine: Machine, timeoutMs: number, everyMember = false): Promise<ServiceStatus> {
  for (const poll = new Poll(POLL_MS, timeoutMs); ; await poll.pause()) {
    const status = await machine.status();
    const reason = whyNotReady(status, everyMember);
    if (reason === undefined) return status;
    if (poll.isOverdue) throw new TaskOrgError('timeout', reason, { hint: 'run task-org doctor on it' });
  }
}

/** Asks once for all hosts. Returns those that answered, even if installing failed: they may be members. Lacking a package is no failure. */
async function offerPackages(machines: readonly Machine[], report: Report, offer: PackageOffer): Promise<Machine[]> {
  const missing = new Map<Machine, MissingPackages>();
  const probed = await report.each(machines, async (machine) => missing.set(machine, await machine.missingPackages()));
  const scripts = new Map<Machine, string>();
  const lines: string[] = [];
  for (const machine of probed) {
    const { names, install } = missing.get(machine) as MissingPackages;
    if (names.length === 0) continue;
    const line = `${machine.label} lacks ${names.join(', ')}`;
    if ('obstacle' in install) offer.warn(`${line}; ${install.obstacle}`);
    else {
      lines.push(line);
      scripts.set(machine, install.script);
    }
  }
  if (lines.length === 0 || !(await offer.consent(lines))) return probed;
  await report.each(probed, async (machine) => {
    const script = scripts.get(machine);
    if (script !== undefined) await machine.installPackages(script);
  });
  return probed;
}

export async function up(machines: readonly Machine[], timeoutMs: number, offer?: PackageOffer): Promise<HostResult[]> {
  const report = new Report(machines, 'there is no working cluster to join, and only the first host creates one');
  const known = new Map<Machine, ServiceStatus>();
  // Packages come first: Node needs one of them, and the first machine's programs decide the cluster's network transport.
  const probed = offer ? await offerPackages(machines, report, offer) : machines;
  // Existing members start before the others, since none of them has a majority alone.
  const reachable = await report.each(probed, async (machine) => {
    await machine.ship();
    const status = await machine.status();
    if (!status.initialized) return;
    known.set(machine, status);
    const isUp = status.installed && status.cluster !== null;
    if (!isUp) {
      await (status.installed && !machine.isCurrent(status) ? machine.start() : machine.install());
      known.set(machine, await machine.status());
    }
    const isOutdated = status.installed && !machine.isCurrent(status);
    report.set(machine, isUp ? 'unchanged' : 'started', isOutdated ? 'runs another release: use cluster upgrade' : '');
  });
  const ready = await report.each(reachable, async (machine) => {
    const status = known.get(machine);
    if (status && whyNotReady(status, false)) known.set(machine, await untilReady(machine, timeoutMs));
  });
  const members = machines.filter((machine) => known.get(machine)?.empty === false);
  const seed = (members.length > 0 ? members : machines.slice(0, 1)).find((machine) => ready.includes(machine));
  if (seed === undefined) return report.rows;
  if (!known.has(seed))
    await report.each([seed], async () => {
      await seed.install();
      known.set(seed, await untilReady(seed, timeoutMs));
      report.set(seed, 'created');
    });
  const target = known.get(seed);
  if (target === undefined) return report.rows;
  await report.each(ready, async (machine) => {
    const status = known.get(machine);
    if (status?.cluster?.clusterId === target.cluster?.clusterId) return;
    if (status && !status.empty)
      throw new TaskOrgError('refused', `it belongs to a different cluster than ${seed.label}`, {
        hint: 'run task-org node leave on it, or remove it from the file',
      });
    await machine.install(await seed.token(target));
    await untilReady(machine, timeoutMs);
    report.set(machine, 'joined');
  });
  return report.rows;
}

/** `confirm` may refuse by throwing, before any peer is touched. */
export async function upgrade(
  machines: readonly Machine[],
  timeoutMs: number,
  confirm?: (cluster: ClusterSource) => Promise<void>,
): Promise<HostResult[]> {
  const report = new Report(machines, 'another host failed');
  const known = new Map<Machine, ServiceStatus>();
  const prepared = await report.each(machines, async (machine) => {
    await machine.ship();
    const status = await machine.status();
    if (!status.initialized) throw new TaskOrgError('refused', 'it is not a member', { hint: 'run cluster up first' });
    known.set(machine, status);
  });
  if (prepared.length < machines.length) return report.rows;
  const members = new Map([...known].flatMap(([machine, { cluster }]) => (cluster ? [[cluster.self, machine]] : [])));
  const [member] = members.values();
  if (member !== undefined) await confirm?.(sshSource(member, members));
  // A peer that is down goes first, so that a second run repairs a failed upgrade. The master goes last.
  const rank = (machine: Machine): number => {
    const cluster = known.get(machine)?.cluster;
    return !cluster ? 0 : cluster.master === cluster.self ? 2 : 1;
  };
  for (const machine of machines.toSorted((a, b) => rank(a) - rank(b))) {
    const [done] = await report.each([machine], async () => {
      if (rank(machine) > 0) await untilReady(machine, timeoutMs, true);
      await machine.install();
      await untilReady(machine, timeoutMs);
      report.set(machine, machine.isCurrent(known.get(machine) as ServiceStatus) ? 'current' : 'upgraded');
    });
    if (done === undefined) break;
  }
  return report.rows;
}

/** All at once: machines that shut down together wait for each other's last backups. */
export async function down(machines: readonly Machine[]): Promise<HostResult[]> {
  const report = new Report(machines, '');
  await report.each(
    machines,
    async (machine) => report.set(machine, 'stopped', await machine.uninstall()),
    machines.length,
  );
  return report.rows;
}

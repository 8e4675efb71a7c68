import type { InstalledService } from '#client/local-peer.ts';
import { EXIT_CONFIGURATION } from '#model/boot-protocol.ts';
import { commandLine, quote } from '#model/systemd-words.ts';

export const UNIT = 'task-org-peer.service';

/** The processes of a peer with a volume server, and the code that they run. The kernel protects only what is in use. */
export const MEMORY_MIN_MIB = 384;
/** A peer with many tasks needs more. Unlike the minimum, this share is reclaimed before a task would be killed. */
const MEMORY_PROTECTION = `MemoryMin=${MEMORY_MIN_MIB}M\nMemoryLow=20%`;
/** Relative to a directory of units. The low number lets the administrator's own drop-ins override it. */
export const SLICE_DROP_IN = 'system.slice.d/10-task-org.conf';
/** The unit has no slice of its own, because its CPU and I/O weights count only against the containers beside it. */
export const SLICE_SETTINGS = `# The memory protection of ${UNIT} has no effect unless its slice has as much.
[Slice]
${MEMORY_PROTECTION}
`;

/** The settings that the system service needs in other units, by their path in a directory of units. */
export const DROP_INS: Readonly<Record<string, string>> = {
  [SLICE_DROP_IN]: SLICE_SETTINGS,
  'wg-quick@.service.d/10-task-org.conf': `# Makes tunnels stop after ${UNIT}. Debian's unit lacks this order.
[Unit]
Before=wg-quick.target
`,
};

export const NEEDRESTART_FILE = '/etc/needrestart/conf.d/task-org.conf';
/** Perl, which needrestart evaluates after its own list of exemptions. The .deb has it as a conffile. */
export const NEEDRESTART_RULE = `# needrestart must not restart the task-org peer. Some processes of the unit outlive a restart and keep
# their old libraries, so every later run of apt would restart it again.
$nrconf{override_rc}{qr(^task-org-peer\\.service$)} = 0;
`;

/**
 * Every wg-quick@ tunnel stops after wg-quick.target, but only if that target is active. With `Wants=`, the peer would wait for
 * the tunnels at boot, and a tunnel waits without limit for DNS, which one of the peer's tasks may serve.
 */
const ORDER_WIREGUARD = `# Makes WireGuard tunnels stop after the peer. It starts no tunnel.
ExecStartPost=-/bin/sh -c "systemctl start --no-block --job-mode=ignore-dependencies wg-quick.target 2>/dev/null"
`;

export const renderOverride = (command: readonly string[]): string =>
  `[Service]\nExecStart=\nExecStart=${commandLine(command)}\n`;

export function renderUnit({ command, dataDir, env }: InstalledService, system: boolean): string {
  const environment = Object.entries(env).map(([name, value]) => `Environment=${quote(`${name}=${value}`)}\n`);
  return `# Written by: task-org service install
[Unit]
Description=task-org peer
# At shutdown the peer stops before these, and so can still back its tasks up.
After=network.target docker.service tailscaled.service wg-quick.target
# On the bare mount point, the peer would found a new cluster.
RequiresMountsFor=${quote(dataDir)}
StartLimitIntervalSec=0

[Service]
ExecStart=${commandLine(command)}
${system ? ORDER_WIREGUARD : ''}# Kills a hung agent, and replaces the guard if it died.
ExecStopPost=${commandLine([...command.slice(0, 2), '--data-dir', dataDir, '--after-stop'])}
${environment.join('')}Restart=on-failure
RestartSec=1
RestartPreventExitStatus=${EXIT_CONFIGURATION}
# Tasks, the DNS sidecar and the guard that enforces leases must outlive the peer.
KillMode=process
OOMPolicy=continue
ManagedOOMPreference=avoid
WatchdogSec=30
WatchdogSignal=SIGKILL
NotifyAccess=all
# The peer itself limits a shutdown to 10 minutes.
TimeoutStopSec=610
TasksMax=infinity
CPUWeight=1000
IOWeight=1000
# A peer that waits for its own pages loses its leases.
${MEMORY_PROTECTION}
MemorySwapMax=0

[Install]
WantedBy=${system ? 'multi-user' : 'default'}.target
`;
}

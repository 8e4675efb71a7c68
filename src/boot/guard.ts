import { type ChildProcess, spawn } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { KillTarget } from '#model/boot-protocol.ts';
import type { Log } from '#ports/log.ts';
import { killNamed, nameProcess, readProcessFile, writeProcessFile } from '#adapters/process/process-file.ts';

// The guard is a detached shell script that fences (freezes or kills) replicas before their leases expire, in case the
// supervisor is killed or stopped. It never lifts a fence. With nothing to watch it blocks on the supervisor's pipe;
// otherwise it polls five times per stop allowance (the time reserved for fencing), and starts only `sleep`.
//
// Its input file has a first line `COUNT DUE PERIOD [NEAR]`, then one line per target: `DUE p PGID STARTTICKS` or `DUE
// c DIR` to kill, `DUE f DIR` to freeze. DUE is in hundredths of a second of /proc/uptime. NEAR is the period for short
// leases, used only from one PERIOD before the first DUE, so a lease renewed in time costs no extra processes.

/** The guard acts this fraction of the stop allowance after the supervisor, so only if the supervisor has not. */
const GUARD_DELAY = 0.4;
const RESTART_DELAY_MS = 1000;

export const GUARD_SCRIPT = `#!/bin/sh
# Fences exclusive replicas of task-org at their deadline when their supervisor cannot. usage: guard.sh FILE BOOTPID BOOTTICKS
file=$1 boot=$2 ticks=$3
trap '' HUP INT TERM QUIT PIPE

# fields PID: state, process group, session and start of a process into $state $group $session $start
fields() {
  stat=
  read -r stat 2>/dev/null <"/proc/$1/stat" || return 1
  set -- \${stat##*) }
  state=$1 group=$3 session=$4 start=\${20}
  [ "$state" != Z ] && [ "$state" != X ]
}
supervised() { fields "$boot" && [ "$start" = "$ticks" ]; }

killgroup() {
  if [ -d "/proc/$1" ] && { fields "$1"; [ "$start" != "$2" ]; }; then return; fi
  kill -s KILL -- "-$1" 2>/dev/null
  groups="$groups$1 "
}
# What is left of $groups and their sessions. Reading every process is slow, so it comes after all other signals.
killmembers() {
  for dir in /proc/[0-9]*; do
    fields "\${dir#/proc/}" || continue
    case $groups in *" $group "* | *" $session "*)
      left=1
      kill -9 "\${dir#/proc/}" 2>/dev/null
    esac
  done
}
killprocs() {
  while read -r pid; do
    left=1
    [ "$pid" -gt 1 ] && kill -9 "$pid" 2>/dev/null
  done 2>/dev/null <"$1/cgroup.procs"
  for child in "$1"/*/; do
    [ -d "$child" ] && killprocs "\${child%/}"
  done
}
killcgroup() {
  [ -d "$1" ] || return
  if [ -e "$1/cgroup.kill" ]; then
    echo 1 2>/dev/null >"$1/cgroup.kill"
  elif [ -e "$1/freezer.state" ]; then
    echo FROZEN 2>/dev/null >"$1/freezer.state"
  fi
  killprocs "$1"
  [ -e "$1/freezer.state" ] && echo THAWED 2>/dev/null >"$1/freezer.state"
}
freezecgroup() {
  if [ -e "$1/cgroup.freeze" ]; then
    echo 1 2>/dev/null >"$1/cgroup.freeze"
  else
    [ -e "$1/freezer.state" ] && echo FROZEN 2>/dev/null >"$1/freezer.state"
  fi || killcgroup "$1"
}
# Fences what is due; $left=1 when something to kill was alive, $waiting=1 when something is not due yet.
enforce() {
  left=0 waiting=0 groups=' '
  {
    read -r _
    while read -r due kind what rest; do
      if [ "$now" -lt "$due" ]; then
        waiting=1
      elif [ "$kind" = p ]; then
        killgroup "$what" "$rest"
      elif [ "$kind" = f ]; then
        freezecgroup "$what\${rest:+ $rest}"
      else
        killcgroup "$what\${rest:+ $rest}"
      fi
    done
  } 2>/dev/null <"$file"
  [ "$groups" = ' ' ] || killmembers
}

# As boot's and the agent's (adapters/host/priority.ts): a busy machine must not make it late.
echo -10 2>/dev/null >/proc/self/autogroup
renice -n -20 -p $$ >/dev/null 2>&1
while :; do
  count=0 due=0 period=1 near=
  read -r count due period near 2>/dev/null <"$file"
  if [ "\${count:-0}" -eq 0 ]; then
    supervised || exit 0
    # Ends with a line when there is something to watch, or with boot itself.
    if ! read -r _; then
      read -r count due period 2>/dev/null <"$file"
      [ "\${count:-0}" -eq 0 ] && exit 0
    fi
    continue
  fi
  read -r now _ </proc/uptime
  now=\${now%.*}\${now#*.}
  if [ "$now" -ge "$due" ]; then
    enforce
    [ "$left$waiting" = 00 ] && ! supervised && exit 0
  fi
  [ -n "$near" ] && [ "$((due - now))" -le "\${period%.*}\${period#*.}" ] && period=$near
  sleep "$period"
done
`;

/** Text of the guard's file. Times are rounded down, so that no replica is fenced late. */
export function guardFile(
  replicas: readonly {
    readonly targets: readonly KillTarget[];
    readonly killAtMs: number;
    /** Overrides the machine's allowance, for a short lease. */
    readonly stopAllowanceMs?: number | undefined;
    /** For each target, the cgroup to freeze instead of killing it. */
    readonly freezers?: readonly (string | undefined)[];
  }[],
  stopAllowanceMs: number,
): string {
  const lines: string[] = [];
  let earliest = Number.POSITIVE_INFINITY;
  let leastMs = stopAllowanceMs;
  for (const { targets, killAtMs, freezers, stopAllowanceMs: allowanceMs = stopAllowanceMs } of replicas) {
    const due = Math.max(0, Math.floor((killAtMs + GUARD_DELAY * allowanceMs) / 10) - 1);
    leastMs = Math.min(leastMs, allowanceMs);
    earliest = Math.min(earliest, due);
    for (const [i, target] of targets.entries()) {
      if (freezers?.[i] !== undefined) lines.push(`${due} f ${freezers[i]}`);
      else if (target.type === 'process-group') lines.push(`${due} p ${target.pgid} ${target.startTicks}`);
      else for (const path of target.paths) lines.push(`${due} c ${path}`);
    }
  }
  const periods = [...new Set([stopAllowanceMs, leastMs])].map((ms) => Math.max(0.02, ms / 5000).toFixed(2));
  return `${[`${lines.length} ${lines.length === 0 ? 0 : earliest} ${periods.join(' ')}`, ...lines].join('\n')}\n`;
}

export class Guard {
  readonly #dir: string;
  readonly #log: Log;
  #child: ChildProcess | undefined;
  #timer: NodeJS.Timeout | undefined;
  #stopped = false;

  constructor(dir: string, log: Log) {
    this.#dir = dir;
    this.#log = log;
  }

  get running(): boolean {
    return this.#child?.pid !== undefined && this.#child.exitCode === null && this.#child.signalCode === null;
  }

  /** Starts the guard. The first call kills the previous supervisor's guard, whose replicas were taken over. */
  start(): void {
    const pidFile = join(this.#dir, 'guard.pid');
    if (this.#child === undefined) killNamed(readProcessFile(pidFile));
    const script = join(this.#dir, 'guard.sh');
    try {
      writeFileSync(script, GUARD_SCRIPT, { mode: 0o700 });
      const own = nameProcess(process.pid);
      const args = [script, join(this.#dir, 'guard'), String(own.pid), String(own.startTicks)];
      const child = spawn('/bin/sh', args, {
        detached: true,
        stdio: ['pipe', 'ignore', 'ignore'],
        cwd: '/',
        env: { PATH: process.env.PATH ?? '/usr/bin:/bin' },
      });
      this.#child = child;
      child.stdin?.on('error', () => undefined);
      child.on('error', (error) => this.#log.error({ error: error.message }, 'the guard could not be started'));
      child.on('exit', (code, signal) => this.#ended(code, signal));
      child.unref();
      if (child.pid !== undefined) writeProcessFile(pidFile, nameProcess(child.pid));
    } catch (error) {
      this.#log.error({ error: String(error) }, 'the guard could not be started');
    }
  }

  #ended(code: number | null, signal: string | null): void {
    if (this.#stopped) return;
    this.#log.warn({ code, signal }, 'the guard ended and is started again');
    this.#timer = setTimeout(() => this.start(), RESTART_DELAY_MS);
    this.#timer.unref();
  }

  /** Wakes an idle guard. Call after its file has gained a target. */
  wake(): void {
    if (this.running) this.#child?.stdin?.write('\n');
  }

  /** Detaches from the guard, which exits by itself once nothing is left to fence, and not before. */
  release(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
    this.#child?.stdin?.end();
  }
}

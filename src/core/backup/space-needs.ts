import { formatBytes } from '#model/human-units.ts';
import type { HISTORIES } from '#model/task-spec.ts';
import { reserveFor } from '../space/ledger.ts';

// Estimates the disk space that a data set will take on each machine, before anything is copied. Backups count at the size of the
// data, since photos and videos do not compress. The cluster may choose other machines that have room.

const NEW_DATA_RESERVE_BYTES = reserveFor('new-data', { sizeBytes: Number.POSITIVE_INFINITY });
const liveReserveOf = ({ reserveBytes = NEW_DATA_RESERVE_BYTES }: SpaceMachine): number => reserveBytes;

export interface SpaceMachine {
  readonly name: string;
  readonly freeBytes: number;
  /** What a live copy leaves free. Default: the reserve for new data on a large disk. */
  readonly reserveBytes?: number;
  /** What its chunk store may still take under `data.quota` and `data.keepFree`. Default: `freeBytes`. */
  readonly backupRoomBytes?: number | undefined;
  /** Its `data.keepFree`, which backups also leave free beside a new live copy. Default: `reserveBytes`. */
  readonly keepFreeBytes?: number | undefined;
  /** Whether it can hold a copy of a replicated volume. */
  readonly canReplicate: boolean;
  /** Whether it runs the task. Exactly one machine does. */
  readonly runsTask: boolean;
  /** Whether it stores a backup of this data already, so that the next one takes no further space. */
  readonly hasBackup?: boolean;
  /** Likewise for a live copy. */
  readonly hasLiveCopy?: boolean;
}

export interface SpaceRequest {
  readonly bytes: number;
  /** Absent: a plain volume. */
  readonly replication?: { readonly copies: number } | undefined;
  /** Absent: `backup: off`. */
  readonly backup?: { readonly copies: number; readonly history?: (typeof HISTORIES)[number] } | undefined;
}

export interface MachineNeed {
  readonly machine: string;
  readonly holds: readonly ('live' | 'backup')[];
  readonly neededBytes: number;
  readonly freeBytes: number;
}

/** `backup-off` also turns replication off, because a replicated task must have backups. */
export type SpaceChoice = 'history-one-machine' | 'history-offsite' | 'no-replication' | 'backup-off';

export interface SpaceNeeds {
  /** In the order of the given machines, including those that hold nothing. */
  readonly machines: readonly MachineNeed[];
  readonly fits: boolean;
  /** The first thing that does not fit: the data on the task's machine, a further live copy, or the backups. */
  readonly shortage: 'data' | 'copies' | 'backups' | null;
  /** If it does not fit, the policies that would, the safest first. */
  readonly choices: readonly SpaceChoice[];
}

export function spaceNeeds(request: SpaceRequest, machines: readonly SpaceMachine[]): SpaceNeeds {
  const placed = place(request, machines);
  if (placed.shortage === null) return { ...placed, fits: true, choices: [] };
  const { bytes, replication, backup } = request;
  const alternatives: [SpaceChoice, SpaceRequest | undefined][] = [
    ['history-one-machine', replication && backup && { ...request, backup: { ...backup, history: 'one-machine' } }],
    ['history-offsite', replication && backup && { ...request, backup: { ...backup, history: 'offsite' } }],
    ['no-replication', replication && backup && { bytes, backup: { copies: backup.copies } }],
    ['backup-off', { bytes }],
  ];
  const choices = alternatives.filter(([, other]) => other && place(other, machines).shortage === null);
  return { ...placed, fits: false, choices: choices.map(([choice]) => choice) };
}

function place(request: SpaceRequest, machines: readonly SpaceMachine[]): Pick<SpaceNeeds, 'machines' | 'shortage'> {
  const { bytes, replication, backup } = request;
  const own = machines.filter(({ runsTask }) => runsTask);
  const liveBytes = ({ hasLiveCopy }: SpaceMachine): number => (hasLiveCopy ? 0 : bytes);
  const others = machines
    .filter(({ runsTask }) => !runsTask)
    .sort((a, b) => liveBytes(a) - liveBytes(b) || b.freeBytes - a.freeBytes);
  const copies = others.filter(({ canReplicate }) => canReplicate).slice(0, (replication?.copies ?? 1) - 1);
  const live = [...own, ...copies];
  const lacksLiveRoom = (machine: SpaceMachine): boolean =>
    !machine.hasLiveCopy && bytes + liveReserveOf(machine) > machine.freeBytes;
  const backupRoom = (machine: SpaceMachine): number => {
    const { freeBytes, backupRoomBytes = freeBytes, keepFreeBytes = liveReserveOf(machine) } = machine;
    if (machine.hasBackup) return Number.MAX_SAFE_INTEGER;
    return live.includes(machine)
      ? Math.min(backupRoomBytes, freeBytes - liveBytes(machine) - keepFreeBytes)
      : backupRoomBytes;
  };
  const withRoom = (candidates: readonly SpaceMachine[]): SpaceMachine[] =>
    candidates.filter((machine) => backupRoom(machine) >= bytes).sort((a, b) => backupRoom(b) - backupRoom(a));

  const history = backup && ((replication && backup.history) ?? 'cluster');
  let holders: SpaceMachine[] = [];
  let lacksBackups = false;
  if (history === 'one-machine') {
    holders = [...withRoom(others), ...withRoom(own)].slice(0, 1);
    lacksBackups = holders.length === 0;
  } else if (backup && history === 'cluster') {
    const remote = withRoom(others).slice(0, backup.copies);
    holders = replication && remote.length >= 2 ? remote : [...remote, ...withRoom(own)];
    // The task's own machine can replace one holder that is too small, but never the only one.
    const wanted = Math.max(1, Math.min(backup.copies, others.length));
    lacksBackups = holders.length < wanted || (remote.length === 0 && others.length > 0);
  }

  const needOf = (machine: SpaceMachine): MachineNeed => {
    const [isLive, isHolder] = [live.includes(machine), holders.includes(machine)];
    return {
      machine: machine.name,
      holds: [...(isLive ? ['live' as const] : []), ...(isHolder ? ['backup' as const] : [])],
      neededBytes: (isLive ? liveBytes(machine) : 0) + (isHolder && !machine.hasBackup ? bytes : 0),
      freeBytes: machine.freeBytes,
    };
  };
  const needs = machines.map(needOf);
  if (own.some(lacksLiveRoom)) return { machines: needs, shortage: 'data' };
  if (copies.some(lacksLiveRoom)) return { machines: needs, shortage: 'copies' };
  return { machines: needs, shortage: lacksBackups ? 'backups' : null };
}

const HOLDS = { live: 'a live copy', backup: 'backups' } as const;

const SHORTAGES = {
  data: `The data does not fit on the machine that runs the task, with ${formatBytes(NEW_DATA_RESERVE_BYTES)} to spare.`,
  copies: 'Too few machines have room for a live copy.',
  backups: 'Too few machines have room for the backups, within their data.quota and data.keepFree.',
} as const;

const CHOICES: Record<SpaceChoice, string> = {
  'history-one-machine': '`backup: {history: one-machine}` keeps the backups on one machine.',
  'history-offsite': '`backup: {history: offsite}` keeps the backups only off-site, which needs an off-site target.',
  'no-replication': '`replication: none` keeps one live copy, and a failover loses the writes since the last backup.',
  'backup-off': '`backup: off` with `replication: none` keeps the data on one machine only, without a failover.',
};

/** Returns a line for each machine and, if the data does not fit, the reason and the choices. `wording` replaces a choice's text. */
export function describeSpaceNeeds(needs: SpaceNeeds, wording: Partial<Record<SpaceChoice, string>> = {}): string[] {
  const lines = needs.machines.map(({ machine, holds, neededBytes, freeBytes }) => {
    const what = holds.map((kind) => HOLDS[kind]).join(' and ');
    const need = holds.length === 0 ? 'holds nothing' : `needs ${formatBytes(neededBytes)} for ${what}`;
    return `${machine} ${need}, and has ${formatBytes(freeBytes)} free.`;
  });
  if (needs.shortage === null) return lines;
  const next = needs.choices.length > 0 ? ', or choose one of these, which fit:' : '.';
  return [
    ...lines,
    `${SHORTAGES[needs.shortage]} Free some space (see \`task-org df\`) or add a machine${next}`,
    ...needs.choices.map((choice) => `  ${wording[choice] ?? CHOICES[choice]}`),
  ];
}

const UPLOAD =
  'Whatever the policy, an upload is stored like a backup, and first needs twice its size on the machine that receives it.';

/** Describes the needs of several data sets, each under a heading. */
export const describeSpacePlan = (
  plan: readonly (SpaceNeeds & { readonly set: string; readonly bytes: number; readonly isUpload: boolean })[] = [],
): string[] =>
  plan.flatMap((needs) => [
    `${needs.fits ? 'Space for' : 'warning: there may be too little space for'} ${needs.set}, which has at most ${formatBytes(needs.bytes)}:`,
    ...describeSpaceNeeds(needs).map((line) => `  ${line}`),
    ...(needs.isUpload ? [`  ${UPLOAD}`] : []),
  ]);

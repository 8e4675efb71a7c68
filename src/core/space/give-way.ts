import { type Ledger, marginOf, reserveFor, roomFor, type Use } from './ledger.ts';

// Decides what gives way when a disk or the quota of backups is short. `storage/blobs/space-keeper.ts` carries that out.

/** What gives way, first to last. */
export const GIVE_WAY_ORDER = [
  /** A test stack, under the name that the API has. */
  'stack-copy',
  'standby',
  'unused-image',
  /** Of the revisions before the previous one. */
  'earlier-image',
  /** The image that a rollback, or a restore from the trash, would return to. */
  'previous-image',
  'surplus-copy',
  /** Older backups that only a retention tier keeps. They give way only to new backups. */
  'history',
  'trash',
] as const;
export type Kind = (typeof GIVE_WAY_ORDER)[number];

/** The release of a surplus copy first checks the other copies, which takes too long for a write that waits. */
const QUICK_KINDS = GIVE_WAY_ORDER.filter((kind) => kind !== 'surplus-copy');
/** Plans count on these. An image's size includes the layers that it shares, so it promises nothing. */
export const PLANNED_KINDS: readonly Kind[] = ['stack-copy', 'standby', 'trash'];

/** What a machine tells the plans of others. An earlier release tells only the first. */
export interface PlannedRoom {
  /** What its chunk store may take, once the planned kinds have given way. */
  readonly backupRoomBytes: number;
  /** What they free on its disk. */
  readonly reclaimableBytes?: number | undefined;
  readonly keepFreeBytes?: number | undefined;
}

export interface Reclaimable {
  readonly kind: Kind;
  readonly id: string;
  /** What its deletion frees on the disk, by estimate. */
  readonly bytes: number;
  /** The part of that which is in the chunk store. */
  readonly storeBytes?: number;
  /** It has given way already, and its space comes back without further action. */
  readonly isFreeing?: boolean;
}

export interface Need {
  readonly use: Use;
  readonly bytes: number;
  /** The least that is worth freeing. Without it, nothing gives way unless that can end the shortage. */
  readonly minGainBytes?: number;
  /** What may give way. By default, all but surplus copies. */
  readonly kinds?: readonly Kind[];
}

export const kindsFor = ({ use, kinds = QUICK_KINDS }: Need): Kind[] =>
  GIVE_WAY_ORDER.filter((one) => kinds.includes(one) && (one !== 'history' || use === 'backup'));

/** The ledger once these are deleted. */
export function without(ledger: Ledger, items: readonly Reclaimable[]): Ledger {
  const sum = (bytesOf: (item: Reclaimable) => number): number => items.reduce((all, item) => all + bytesOf(item), 0);
  const { freeBytes, quotaLeftBytes } = ledger;
  return {
    ...ledger,
    freeBytes: freeBytes + sum(({ bytes }) => bytes),
    ...(quotaLeftBytes !== undefined && { quotaLeftBytes: quotaLeftBytes + sum(({ storeBytes = 0 }) => storeBytes) }),
  };
}

/** An item that frees less than this share of the shortage is passed over, if the others are enough. */
const WORTHWHILE_SHARE = 0.01;

/**
 * Returns the item to delete next; or `enough` if the need fits, or will once what has given way is freed; or `nothing` if no deletion would help.
 * Within a kind, `items` are in the order in which they go.
 */
export function nextToGiveWay<T extends Reclaimable>(
  measured: Ledger,
  need: Need,
  items: readonly T[],
): T | 'enough' | 'nothing' {
  const freeing = items.filter(({ isFreeing }) => isFreeing);
  const ledger = without(measured, freeing);
  const room = roomFor(need.use, ledger);
  const shortBytes = need.bytes - room;
  if (shortBytes <= 0) return 'enough';
  // Deleting files does not help with the quota.
  const isDiskShort = ledger.freeBytes - reserveFor(need.use, ledger) < need.bytes;
  const gainOf = ({ bytes, storeBytes = 0 }: Reclaimable): number => (isDiskShort ? bytes : storeBytes);
  const useful = kindsFor(need).flatMap((kind) =>
    items.filter((item) => item.kind === kind && !item.isFreeing && gainOf(item) > 0),
  );
  const worthwhile = useful.filter((item) => gainOf(item) >= WORTHWHILE_SHARE * shortBytes);
  const helps = (some: readonly T[]): boolean =>
    roomFor(need.use, without(ledger, some)) - room >= (need.minGainBytes ?? shortBytes);
  return [worthwhile, useful].find(helps)?.[0] ?? 'nothing';
}

/**
 * Likewise while the chunks of `deferred` wait for their collection. A backup waits for them. Other writes do not, if something can go
 * whose space comes back at once.
 */
export function nextDespiteDelay<T extends Reclaimable>(
  ledger: Ledger,
  need: Need,
  items: readonly T[],
  deferred: readonly Reclaimable[],
): T | 'enough' | 'nothing' {
  const next = nextToGiveWay(without(ledger, deferred), need, items);
  if (next !== 'enough' || need.use === 'backup') return next;
  const withoutChunks = items.map((item) => ({ ...item, bytes: item.bytes - (item.storeBytes ?? 0), item }));
  const atOnce = nextToGiveWay(ledger, need, withoutChunks);
  return typeof atOnce === 'string' ? next : atOnce.item;
}

/** The standing need of every disk: it does not get full while something can give way. Less than `minGainBytes` would not last. */
export const needOfDisk = (ledger: Ledger): Need => ({
  use: 'files',
  bytes: marginOf(ledger),
  minGainBytes: reserveFor('files', ledger) + Math.max(0, -roomFor('files', ledger)),
});

/** The standing need of the engine's disk, before an image of `comingBytes` arrives. */
export const needOfImages = (comingBytes: number): Need => ({
  use: 'old-image',
  bytes: comingBytes,
  minGainBytes: 0,
  kinds: ['unused-image', 'earlier-image'],
});

/** For a write of unknown size that has failed. The room grows in steps of a quarter, so that little more goes than is needed. */
export function needAfterFailure(ledger: Ledger): Need {
  const room = Math.max(0, roomFor('files', ledger));
  const stepBytes = Math.max(room / 4, marginOf(ledger));
  return { use: 'files', bytes: room + stepBytes, minGainBytes: stepBytes / 4 };
}

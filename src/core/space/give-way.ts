import { type Ledger, marginOf, reserveFor, roomFor, type Use } from './ledger.ts';

// Chooses the next item to delete when a write does not fit on its disk or in the quota of backups. An item "gives way" when it is
// deleted for that reason. `storage/blobs/space-keeper.ts` deletes the item, measures again and repeats the question.

/** The kinds of items, in the order in which they are deleted. */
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

/** What a machine tells the plans of others. */
export interface PlannedRoom {
  /** What its chunk store may take, once the planned kinds have given way. */
  readonly backupRoomBytes: number;
  /** What they free on its disk. */
  readonly reclaimableBytes: number;
  readonly keepFreeBytes: number;
}

/** An item that can be deleted to free space. */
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

/** A request for room for `bytes`. `use` decides which reserve must stay free beside them. */
export interface Need {
  readonly use: Use;
  readonly bytes: number;
  /** The least that is worth freeing. Without it, nothing gives way unless that can end the shortage. */
  readonly minGainBytes?: number;
  /** What may give way. By default, all but surplus copies. */
  readonly kinds?: readonly Kind[];
}

/** Returns the kinds that may be deleted for this need, in the order of deletion. */
export const kindsFor = ({ use, kinds = QUICK_KINDS }: Need): Kind[] =>
  GIVE_WAY_ORDER.filter((one) => kinds.includes(one) && (one !== 'history' || use === 'backup'));

/** Returns the ledger as it will be once `items` are deleted. */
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
 * - An item: delete it, measure the disk, and ask again.
 * - `enough`: delete nothing. The need fits now, or will once the deletions under way have freed their space.
 * - `nothing`: delete nothing. The need does not fit, and all permitted deletions together would gain too little.
 */
type Next<T> = T | 'enough' | 'nothing';

/** Returns the first item, by `GIVE_WAY_ORDER` and then by its place in `items`, whose deletion helps `need` to fit. See `Next`. */
export function nextToGiveWay<T extends Reclaimable>(measured: Ledger, need: Need, items: readonly T[]): Next<T> {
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
  const gainsEnough = (some: readonly T[]): boolean =>
    roomFor(need.use, without(ledger, some)) - room >= (need.minGainBytes ?? shortBytes);
  if (gainsEnough(worthwhile)) return worthwhile[0] ?? 'nothing';
  if (gainsEnough(useful)) return useful[0] ?? 'nothing';
  return 'nothing';
}

/**
 * Returns the same as `nextToGiveWay`, given `deferred` items: these are deleted, but their chunks use the disk until the next collection.
 * If that collection will make the need fit, a backup gets `enough` and waits for it. Any other write gets an item whose space
 * comes back at once, and `enough` only if no such item helps.
 */
export function nextDespiteDelay<T extends Reclaimable>(
  ledger: Ledger,
  need: Need,
  items: readonly T[],
  deferred: readonly Reclaimable[],
): Next<T> {
  const next = nextToGiveWay(without(ledger, deferred), need, items);
  if (next !== 'enough' || need.use === 'backup') return next;
  const withoutChunks = items.map((item) => ({ ...item, bytes: item.bytes - (item.storeBytes ?? 0), item }));
  const atOnce = nextToGiveWay(ledger, need, withoutChunks);
  return typeof atOnce === 'string' ? next : atOnce.item;
}

/**
 * Returns the need that is checked routinely on every disk: a margin above its reserve. Items are deleted only if together they
 * restore the reserve and free as much again, since a smaller gain would soon be used up.
 */
export const needOfDisk = (ledger: Ledger): Need => ({
  use: 'files',
  bytes: marginOf(ledger),
  minGainBytes: reserveFor('files', ledger) + Math.max(0, -roomFor('files', ledger)),
});

/** Returns the need of the engine's disk before an image of `comingBytes` arrives. Only old images are deleted for it. */
export const needOfImages = (comingBytes: number): Need => ({
  use: 'old-image',
  bytes: comingBytes,
  minGainBytes: 0,
  kinds: ['unused-image', 'earlier-image'],
});

/** Returns the need after a write of unknown size has failed. It asks for a quarter more room, so that few items are deleted needlessly. */
export function needAfterFailure(ledger: Ledger): Need {
  const room = Math.max(0, roomFor('files', ledger));
  const stepBytes = Math.max(room / 4, marginOf(ledger));
  return { use: 'files', bytes: room + stepBytes, minGainBytes: stepBytes / 4 };
}

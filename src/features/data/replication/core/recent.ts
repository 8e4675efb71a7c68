// Sums over the last half minute to one minute, for `why`. Adding allocates nothing, and no timer is needed.

const BUCKET_MS = 30_000;

export interface Sums {
  count: number;
  ms: number;
  bytes: number;
}

interface Bucket extends Sums {
  index: number;
}

export type RecentSums = readonly [even: Bucket, odd: Bucket];

export const createRecent = (): RecentSums => [
  { index: 0, count: 0, ms: 0, bytes: 0 },
  { index: 1, count: 0, ms: 0, bytes: 0 },
];

export function addRecent(recent: RecentSums, now: number, ms: number, bytes: number): void {
  const index = Math.floor(now / BUCKET_MS);
  const bucket = index % 2 === 0 ? recent[0] : recent[1];
  if (bucket.index !== index) bucket.count = bucket.ms = bucket.bytes = 0;
  bucket.index = index;
  bucket.count++;
  bucket.ms += ms;
  bucket.bytes += bytes;
}

export function clearRecent(recent: RecentSums): void {
  for (const bucket of recent) bucket.count = bucket.ms = bucket.bytes = 0;
}

/** The time that `sumRecent` covers. */
export const recentWindowMs = (now: number): number => BUCKET_MS + (now % BUCKET_MS);

export function sumRecent(recent: RecentSums, now: number): Sums {
  const buckets = recent.filter(({ index }) => index >= Math.floor(now / BUCKET_MS) - 1);
  const total = (field: keyof Sums): number => buckets.reduce((sum, bucket) => sum + bucket[field], 0);
  return { count: total('count'), ms: total('ms'), bytes: total('bytes') };
}

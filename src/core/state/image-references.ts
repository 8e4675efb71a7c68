import { currentPins, type ImagePin, isPinnedReference, pinnedReference } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { Submission } from '#model/records.ts';
import type { ClusterState } from './types.ts';

interface ImageHolder {
  readonly image: string;
  readonly imagePins?: readonly ImagePin[];
}

/** Prefix of the records of finished code runs. They name an image, but never need it again. */
const FINISHED_RUNS = 'code-result';

/** Finds images by field name, which covers the records of every feature without registration. */
function* holdersIn(value: unknown): Generator<ImageHolder> {
  if (typeof value !== 'object' || value === null || value instanceof Uint8Array) return;
  const { image, imagePins } = value as Partial<ImageHolder>;
  if (typeof image === 'string') yield Array.isArray(imagePins) ? { image, imagePins } : { image };
  else for (const child of Object.values(value)) yield* holdersIn(child);
}

/** The images that these records name by tag. */
export const imagesIn = (records: unknown): string[] => [
  ...new Set([...holdersIn(records)].flatMap(({ image }) => (/^$|@/.test(image) ? [] : normalizeImage(image)))),
];

/**
 * The names and ids of every image that a task, a submission, a revision, a job or any other record refers to. Those of work that
 * waits for a machine come first, then those of other tasks. Reads all records but those with a prefix in `except`.
 */
export function referencedImages(
  state: ClusterState,
  pending: Iterable<Submission>,
  except: readonly string[] = [],
): ReadonlySet<string> {
  const tasks = [...state.tasks.values()];
  const waiting = tasks.filter(
    ({ desired, slots }) => desired === 'running' && slots.some((slot) => slot.state.kind === 'pending'),
  );
  const records = [...state.tables].flatMap(([prefix, table]) =>
    prefix === FINISHED_RUNS || except.includes(prefix) ? [] : [...table.values()],
  );
  const found = new Set<string>();
  for (const holder of holdersIn([
    [...pending, ...waiting, ...tasks].map(({ spec }) => spec),
    tasks.map(({ rollout }) => rollout?.held),
    records,
  ])) {
    if (holder.image === '') continue;
    for (const pin of currentPins(holder)) found.add(pinnedReference(holder.image, pin)).add(pin.id);
    found.add(normalizeImage(holder.image));
  }
  return found;
}

/** Ranks image names from 0: referenced ones in their order, then pinned tags, which a submission is about to refer to, then the rest. */
export function relevanceRank(referenced: ReadonlySet<string>): (name: string) => number {
  const ranks = new Map([...referenced].map((name, rank) => [name, rank]));
  return (name) => ranks.get(normalizeImage(name)) ?? ranks.size + (isPinnedReference(name) ? 0 : 1);
}

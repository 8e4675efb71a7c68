import type { ImageView } from '#features/applications/images/client.ts';
import type { Work } from './export-data.ts';
import type { ExportedImage, ExportedTask } from './manifest.ts';

export interface ExportedImages {
  readonly images: ExportedImage[];
  /** Images that nothing runs and no machine has. The cluster would have to pull them too. */
  readonly absent: string[];
  /** By task: the name in `images` of a version that shares its tag with another. */
  readonly references: Map<string, string>;
}

const isRunning = ({ desired, document }: ExportedTask): boolean => desired === 'running' && document.replicas !== 0;

/** Exports the images of `tasks`, and `others`. An image with the same id as in the last export is not read again. */
export async function exportImages(
  work: Work,
  tasks: readonly ExportedTask[],
  others: readonly string[],
): Promise<ExportedImages> {
  const { client, copier, last, problems } = work;
  const result: ExportedImages = { images: [], absent: [], references: new Map() };
  const wanted = new Set([...tasks.map(({ image }) => image).filter((image) => image !== ''), ...others]);
  if (wanted.size === 0) return result;
  const { items } = await client.get<{ items: ImageView[] }>('/v1/images', work.signal);
  // Further versions of a tag are added to both while the loop runs.
  const rows = new Map<string, Pick<ImageView, 'id' | 'nodes' | 'pinned'>>(items.map((row) => [row.image, row]));
  for (const name of wanted) {
    const row = rows.get(name);
    const users = tasks.filter((task) => (result.references.get(task.name) ?? task.image) === name);
    // Prefer the pinned version, which wrote the data, to whatever the tag refers to now.
    const [pinned, ...rest] = row?.pinned?.filter((one) => users.some((task) => one.tasks.includes(task.name))) ?? [];
    for (const other of rest.filter(({ platform }) => platform === pinned?.platform)) {
      rows.set(other.reference, other);
      wanted.add(other.reference);
      for (const task of users) if (other.tasks.includes(task.name)) result.references.set(task.name, other.reference);
    }
    const { id = '', nodes = [] } = pinned ?? row ?? {};
    const known = last?.images.find((image) => image.name === name);
    const older = known !== undefined && (await copier.has(known.whole)) ? known : undefined;
    if (older !== undefined && (id === '' || id === older.id)) result.images.push(older);
    else if (id === '' && !users.some(isRunning)) result.absent.push(name);
    else {
      work.step(`image ${name}`);
      const copied = await copier.image(pinned?.reference ?? name, nodes);
      if (!('reason' in copied)) result.images.push({ name, id, ...copied });
      else if (older !== undefined) {
        result.images.push(older);
        problems.push(`image ${name}: an earlier version is in the export: ${copied.reason}`);
      } else {
        problems.push(`image ${name}: not in the export: ${copied.reason}`);
        work.gaps.push(
          ...users.map((task) => ({ task: task.name, dataAt: null, reason: `without its image ${name}` })),
        );
      }
    }
  }
  return result;
}

/** Adds the last export's images of the stacks that are down. The cluster no longer knows which those were. */
export async function withImagesOf(
  { copier, last }: Work,
  downStacks: ReadonlySet<string>,
  images: readonly ExportedImage[],
): Promise<ExportedImage[]> {
  const all = new Map(images.map(({ stacks: _, ...image }): [string, ExportedImage] => [image.name, image]));
  for (const image of last?.images ?? []) {
    const users = last?.tasks.filter((task) => task.image === image.name) ?? [];
    const named = [...(image.stacks ?? []), ...users.map(({ document }) => document.stack as string)];
    const stacks = [...new Set(named)].filter((stack) => downStacks.has(stack));
    if (stacks.length > 0 && (all.has(image.name) || (await copier.has(image.whole))))
      all.set(image.name, { ...(all.get(image.name) ?? image), stacks });
  }
  return [...all.values()];
}

import { sameValue } from '#core/state/stable.ts';
import { currentPins, replacesImage } from '#model/image-pin.ts';
import { shortImageId } from '#model/image-reference.ts';
import { shortList } from '#model/short-list.ts';
import type { TaskSpec } from '#model/task-spec.ts';

const FIELDS_NAMED = 4;

export const serviceOf = ({ service, name }: TaskSpec): string => service ?? name;

function describeImages(from: TaskSpec, to: TaskSpec): string[] {
  if (from.image !== to.image) return [`image ${from.image} to ${to.image}`];
  if (!replacesImage(from, to)) return [];
  const idOf = (spec: TaskSpec): string => shortImageId(currentPins(spec)[0]?.id ?? '');
  return [`image ${to.image} from ${idOf(from)} to ${idOf(to)}`];
}

function describeVolumes(from: TaskSpec, to: TaskSpec): string[] {
  const replaced = to.volumes.flatMap(({ name, path }) => {
    const former = from.volumes.find((one) => one.path === path && one.name !== name);
    return former === undefined ? [] : `volume ${former.name} to ${name}`;
  });
  if (replaced.length > 0 || sameValue(from.volumes, to.volumes)) return replaced;
  const mountsOf = ({ volumes }: TaskSpec): object[] => volumes.map((one) => ({ ...one, seed: '' }));
  return [sameValue(mountsOf(from), mountsOf(to)) ? 'project files' : 'volumes'];
}

function describeService(from: TaskSpec, to: TaskSpec): string[] {
  const fields = (Object.keys({ ...from, ...to }) as (keyof TaskSpec)[])
    .filter((field) => !['image', 'imagePins', 'volumes'].includes(field) && !sameValue(from[field], to[field]))
    .sort();
  const parts = [...describeImages(from, to), ...describeVolumes(from, to), ...fields];
  return parts.length === 0 ? [] : [`${serviceOf(to)} (${shortList(parts, FIELDS_NAMED)})`];
}

/** One phrase for each service that differs, such as `db (image postgres:16 to postgres:17)`. It quotes no variable or command. */
export const describeChanges = (from: readonly TaskSpec[], to: readonly TaskSpec[]): string[] => [
  ...to.flatMap((spec) => {
    const former = from.find(({ name }) => name === spec.name);
    return former === undefined ? `${serviceOf(spec)} (added)` : describeService(former, spec);
  }),
  ...from.filter((spec) => !to.some(({ name }) => name === spec.name)).map((spec) => `${serviceOf(spec)} (removed)`),
];

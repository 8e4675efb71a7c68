import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';
import { shortImageId } from './image-reference.ts';
import { bestFor, canRun, describePlatform, VARIANT_PATTERN } from './platform.ts';

// A tag can name different images on different machines. A task therefore records which image its tag resolved to, per platform.

/** From this version on, `task.pin` adds a registry digest to a pin that has none. */
export const LATE_DIGESTS_SINCE = 15;
export const MAX_PLATFORMS = 16;
/** A reserved domain (RFC 2606), so that no registry can ever supply an image of such a name. */
const PINNED_PREFIX = 'task-org.invalid/';

const Platform = Type.String({ maxLength: 64 });

/** One image, as an engine describes it. */
export const ImageVersion = Type.Object({
  platform: Platform,
  /** Since version 11. The least processor that runs it. Not part of `platform`: a task has one pin for each architecture. */
  variant: Type.Optional(Type.String({ pattern: VARIANT_PATTERN })),
  /** What `docker images` shows. Engines with different image stores give the same image different ids. */
  id: Type.String({ maxLength: 128 }),
  /** Digest of its layers and run-time configuration: the same in every engine. */
  fingerprint: Type.String({ pattern: '^[0-9a-f]{32}$' }),
  /** Build time, in milliseconds since 1970. */
  builtAt: Type.Integer({ minimum: 0 }),
  /** `name@sha256:...`, if the engine knows it from a registry. */
  repoDigest: Type.Optional(Type.String({ maxLength: 600 })),
});
export type ImageVersion = Static<typeof ImageVersion>;

export const ImagePin = Closed({
  ...ImageVersion.properties,
  /** The machine whose tag it was resolved from. */
  source: Type.String({ maxLength: 128 }),
  /** The latest build time seen under this tag so far. Later than `builtAt` after a rollback. */
  newestSeenAt: Type.Integer({ minimum: 0 }),
  /** Platforms that the registry offers under `repoDigest`. Looked up in clusters of mixed architectures only. */
  registryPlatforms: Type.Optional(Type.Array(Platform, { maxItems: MAX_PLATFORMS })),
  /** The tag was rebuilt for another platform but not for this one, so this image is no longer run. */
  outdated: Type.Optional(Type.Literal(true)),
  /** Since version 11. Chosen by id, while the tag named other builds, up to `builtAt`. They are ignored until a pull after `pulledAt`. */
  held: Type.Optional(Closed({ builtAt: Type.Integer({ minimum: 0 }), pulledAt: Type.Integer({ minimum: 0 }) })),
});
export type ImagePin = Static<typeof ImagePin>;

export const ImagePins = Type.Array(ImagePin, { minItems: 1, maxItems: MAX_PLATFORMS });

interface HasImage {
  readonly image: string;
  readonly imagePins?: readonly ImagePin[];
}

export const currentPins = ({ imagePins = [] }: HasImage): ImagePin[] => imagePins.filter((pin) => !pin.outdated);

/** Where neither a pin nor the registry has a native image, the first pin will do if the machine emulates its platform. */
export function pinFor(spec: HasImage, arch: string, emulates: readonly string[] = []): ImagePin | undefined {
  const pins = currentPins(spec);
  const mayEmulate = pins[0] && emulates.includes(pins[0].platform) && registrySourceFor(spec, arch) === undefined;
  return bestFor(pins, arch) ?? (mayEmulate ? pins[0] : undefined);
}

/** The digest under which a registry has the pinned release for a platform that has no pin of its own yet. */
export const registrySourceFor = (spec: HasImage, arch: string): string | undefined =>
  currentPins(spec).find((pin) => pin.registryPlatforms?.some((platform) => canRun(arch, platform)))?.repoDigest;

/** A local tag that names exactly this version. Containers are created from it, and machines exchange the image under it. */
export function pinnedReference(image: string, { fingerprint }: Pick<ImageVersion, 'fingerprint'>): string {
  const name = /^[a-z0-9]+(?:[._-][a-z0-9]+)*/.exec(image.slice(image.lastIndexOf('/') + 1).slice(0, 64));
  return `${PINNED_PREFIX}${name?.[0] ?? 'image'}:${fingerprint}`;
}

export const isPinnedReference = (reference: string): boolean => reference.startsWith(PINNED_PREFIX);

/** The reference from which a machine of `arch` creates the task's containers. */
export function imageFor(spec: HasImage, arch: string): string {
  const pin = pinFor(spec, arch) ?? currentPins(spec)[0];
  return pin === undefined ? spec.image : pinnedReference(spec.image, pin);
}

/** The pinned image that a machine would have to fetch before it starts the task. */
export function missingImage(
  spec: HasImage,
  machine: { readonly arch: string; readonly emulates?: readonly string[]; readonly images: readonly string[] },
): string | undefined {
  const pin = pinFor(spec, machine.arch, machine.emulates);
  const image = pin && pinnedReference(spec.image, pin);
  return image === undefined || machine.images.includes(image) ? undefined : image;
}

/** Whether containers created from `before` run an image that `after` no longer pins. */
export function replacesImage(before: HasImage, after: HasImage): boolean {
  const kept = new Set(currentPins(after).map(({ fingerprint }) => fingerprint));
  return currentPins(before).some(({ fingerprint }) => !kept.has(fingerprint));
}

/** Lets the next resolution follow the tag again. */
export const releasePins = (pins: readonly ImagePin[]): ImagePin[] => pins.map(({ held: _, ...pin }) => pin);

export function withoutPins<T extends HasImage>({ imagePins: _, ...document }: T): Omit<T, 'imagePins'> {
  return document;
}

/** `3f1c0a9be2d4 (linux/amd64)` */
export const describeVersions = (versions: readonly ImageVersion[]): string =>
  versions.map((version) => `${shortImageId(version.id)} (${describePlatform(version)})`).join(', ');

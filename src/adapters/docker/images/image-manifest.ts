import { hash } from 'node:crypto';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ImageOutline } from '#ports/images.ts';

// Image manifests (OCI image specification, "Image Manifest"). containerd identifies an image by the digest of its manifest, and
// layers by the digests listed there, which are usually those of compressed tars.

const OCI = 'application/vnd.oci.image';
const DOCKER = 'application/vnd.docker';
export const PLAIN_LAYER = `${OCI}.layer.v1.tar`;
/** Engines before 23 reject these, so they are never sent (zstd-layers.ts). */
export const ZSTD_LAYERS: ReadonlySet<unknown> = new Set([
  `${PLAIN_LAYER}+zstd`,
  `${DOCKER}.image.rootfs.diff.tar.zstd`,
]);
const LAYERS: ReadonlySet<unknown> = new Set([
  ...ZSTD_LAYERS,
  PLAIN_LAYER,
  `${OCI}.layer.v1.tar+gzip`,
  `${DOCKER}.image.rootfs.diff.tar`,
  `${DOCKER}.image.rootfs.diff.tar.gzip`,
]);
const DIGEST = /^sha256:[0-9a-f]{64}$/;

export interface Blob {
  readonly digest: string;
  readonly size: number;
  readonly mediaType?: unknown;
}

export interface ImageManifest {
  readonly bytes: Uint8Array;
  readonly mediaType: string;
  readonly config: Blob;
  /** Lowest first. */
  readonly layers: readonly Blob[];
}

/** Throws if the bytes are not an image manifest, or a layer has an unknown media type. */
export function readManifest(bytes: Uint8Array): ImageManifest {
  const content: unknown = JSON.parse(Buffer.from(bytes).toString('utf8'));
  const { mediaType = `${OCI}.manifest.v1+json`, config, layers } = (content ?? {}) as Record<string, unknown>;
  if (typeof mediaType !== 'string' || !isBlob(config) || !Array.isArray(layers) || !layers.every(isBlob))
    throw new Error('its manifest cannot be read');
  const unsupported = layers.find((layer) => !LAYERS.has(layer.mediaType))?.mediaType;
  if (unsupported !== undefined) throw new Error(`a layer is of the kind ${unsupported}, which not every engine takes`);
  return { bytes, mediaType, config, layers };
}

/** The image's own manifest, or a generated one for plain tars. Throws runtime_failed if the manifest does not match the image. */
export function manifestOf({ config, layers, manifest }: ImageOutline): ImageManifest {
  const own = { digest: digestOf(config), size: config.length };
  if (manifest === undefined) {
    const mediaType = `${OCI}.manifest.v1+json`;
    const tars = layers.map(({ diffId, sizeBytes }) => ({
      mediaType: PLAIN_LAYER,
      digest: diffId,
      size: sizeBytes,
    }));
    const content = {
      schemaVersion: 2,
      mediaType,
      config: { mediaType: `${OCI}.config.v1+json`, ...own },
      layers: tars,
    };
    return { bytes: jsonBytes(content), mediaType, config: own, layers: tars };
  }
  const read = readSent(manifest);
  const isSame =
    read.config.digest === own.digest &&
    read.layers.length === layers.length &&
    read.layers.every(({ size }, i) => size === layers[i]?.sizeBytes);
  if (!isSame) throw damaged('its manifest is of another image');
  return read;
}

function readSent(manifest: Uint8Array): ImageManifest {
  try {
    return readManifest(manifest);
  } catch (cause) {
    throw damaged(toTaskOrgError(cause).message);
  }
}

export const damaged = (what: string): TaskOrgError =>
  new TaskOrgError('runtime_failed', `the image did not arrive as it was sent: ${what}`, { retryable: true });

export const digestOf = (bytes: Uint8Array): string => `sha256:${hash('sha256', bytes, 'hex')}`;
export const jsonBytes = (value: unknown): Uint8Array => Buffer.from(JSON.stringify(value));

function isBlob(value: unknown): value is Blob {
  const { digest, size } = (value ?? {}) as Partial<Blob>;
  return typeof digest === 'string' && DIGEST.test(digest) && Number.isSafeInteger(size) && (size as number) >= 0;
}

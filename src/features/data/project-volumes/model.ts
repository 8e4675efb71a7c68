import { type Static, Type } from 'typebox';
import type { FieldIssue } from '#model/errors.ts';
import { CLOSED } from '#model/record-schemas.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// Shipped files: the `files` of a handler or of an architecture's task, stored as one seed that is named after its content.

export const SHIPPED_LIMITS = { paths: 16, entries: 20_000, bytes: 1024 ** 3 } as const;
/** In the place of a Compose project's hash. */
export const SHIPPED_PREFIX = 'files-000000000000-';
const VOLUME = 'shipped-files';

export const ShippedSeed = Type.String({ pattern: `^${SHIPPED_PREFIX}[0-9a-f]{8}-[0-9a-f]{32}$` });
/** Without `$`, which an architecture would read as a parameter. */
export const SHIPPED_NAME = '^(?!\\.\\.?$)[^/$\\u0000-\\u001f]{1,200}$';

const ShippedFiles = Type.Object(
  {
    seed: ShippedSeed,
    names: Type.Array(Type.String({ pattern: SHIPPED_NAME }), { maxItems: SHIPPED_LIMITS.paths, uniqueItems: true }),
  },
  CLOSED,
);
export type ShippedFiles = Static<typeof ShippedFiles>;

const Path = Type.String({ minLength: 1, maxLength: 4096 });
export const FilesField = Type.Union([Path, Type.Array(Path, { maxItems: SHIPPED_LIMITS.paths }), ShippedFiles], {
  description: "Files and directories for a process's work directory. The client uploads them and sends their seed.",
  expected: `a path, or a list of up to ${SHIPPED_LIMITS.paths}`,
});
export type FilesField = Static<typeof FilesField>;

/** A part of a document that may have `files`. It has not been checked yet. */
export interface FilesOwner {
  readonly path: string;
  readonly fields: Record<string, unknown>;
  /** The parts that inherit its files, and may add their own. */
  readonly variants?: readonly FilesOwner[];
}

const isShipped = (files: unknown): files is ShippedFiles =>
  typeof files === 'object' && files !== null && 'seed' in files;

/** The seeds that a checked document names, and an issue for each `files` that still has paths. */
export function shippedBy(owners: readonly FilesOwner[]): { seeds: string[]; issues: FieldIssue[] } {
  const all = owners.flatMap((owner) => [owner, ...(owner.variants ?? [])]).filter(({ fields }) => 'files' in fields);
  const message = 'a peer cannot read these paths; use the task-org command or the client library, which upload them';
  return {
    seeds: [...new Set(all.flatMap(({ fields: { files } }) => (isShipped(files) ? files.seed : [])))],
    issues: all.flatMap(({ path, fields }) => (isShipped(fields.files) ? [] : { path: `${path}.files`, message })),
  };
}

/** Mounts each name from the same volume, so that a script finds its modules beside its real path. */
export function withFiles(spec: TaskSpec, files: FilesField | undefined, report: (message: string) => void): TaskSpec {
  if (files !== undefined && spec.runtime !== 'process')
    report('only a process takes files; put those of a container into its image or a config');
  if (!isShipped(files)) return spec;
  const mounts = files.names.map((name) => {
    if (spec.volumes.some(({ path }) => `${path}/`.startsWith(`/${name}/`)))
      report(`${name} is also the path of a volume; rename one of them`);
    return { name: VOLUME, path: `/${name}`, readOnly: true, subPath: `${SEED_CONTENT}/${name}`, seed: files.seed };
  });
  return { ...spec, volumes: [...spec.volumes, ...mounts] };
}

export const shippedSeeds = (specs: readonly TaskSpec[]): string[] =>
  specs.flatMap(({ volumes }) => volumes.flatMap(({ seed }) => (seed?.startsWith(SHIPPED_PREFIX) ? seed : [])));

/** Per import of Docker volumes. One command holds as many data sets. */
export const MAX_IMPORTED_VOLUMES = 64;

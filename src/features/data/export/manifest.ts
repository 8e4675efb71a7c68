import { zstdCompressSync, zstdDecompressSync } from 'node:zlib';
import { type Static, Type } from 'typebox';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { ImagePins } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import {
  type Checked,
  Bytes,
  ChunkIdSchema,
  CLOSED,
  Closed,
  checker,
  SlotNumber,
  Str,
  WallSchema,
  Whole,
} from '#model/record-schemas.ts';
import { PeerSchema } from '#model/records.ts';
import { NAME_PATTERN, SEED_PATTERN, type TaskSpec } from '#model/task-spec.ts';
import { seal, unseal } from './recovery-key.ts';

// The manifest of one export: a public summary (`about`) and the contents, sealed with the recovery key. The file is
// dag-cbor of {version, about, sealed, members}; `sealed` is the encrypted, zstd-compressed dag-cbor of the contents.
// `members` is sealed apart, because earlier releases reject unknown fields in the contents.

export const FORMAT_VERSION = 2;
/** Enough for LIMITS.tasks documents of LIMITS.taskSpecBytes. Real manifests are a hundredth of that. */
const MAX_BYTES = 1024 ** 3;
const MAX_IMAGES = 20_000;
export const MAX_LACKS = 100;
/** Of machines, and of floating addresses. */
export const MAX_PROBED = 16;

/** The exported cluster's machines, at which a restore checks whether it still runs. */
export const Members = Type.Array(Type.Pick(PeerSchema, ['nodeId', 'name', 'addresses']), { maxItems: MAX_PROBED });

/** What only one cluster can have: a floating address and domain names. */
export const claimsOf = ({ address, domains = [] }: Partial<TaskSpec>): string[] =>
  domains.map(({ name }) => name).concat(address ?? []);

const AboutSchema = Closed({
  at: WallSchema,
  tasks: Whole(),
  images: Whole(),
  /** The size of the data when restored. */
  sizeBytes: Whole(),
  /** The chunk lists that this export needs and that are not in `lists`. Version 1 stores each as `whole/ID`. */
  whole: Type.Array(ChunkIdSchema, { maxItems: LIMITS.dataSets + MAX_IMAGES }),
  /** Since version 2: the chunk lists in packs, each as the 16 bytes of its label and the 16 of its key. */
  lists: Type.Optional(Bytes),
  /** Since version 2: something that belongs in it is outdated or missing. */
  isIncomplete: Type.Optional(Type.Literal(true)),
  /** Since version 2: the cluster that wrote it. */
  clusterId: Type.Optional(Str(128)),
});
export type About = Static<typeof AboutSchema>;

const DataSchema = Closed({
  slot: SlotNumber,
  root: ChunkIdSchema,
  at: WallSchema,
  files: Whole(),
  sizeBytes: Whole(),
});
export type ExportedData = Static<typeof DataSchema>;

const Seeds = Type.Array(Closed({ name: Type.String({ pattern: SEED_PATTERN }), root: ChunkIdSchema }), {
  maxItems: LIMITS.dataSets,
});

export const TaskSchema = Closed({
  name: Type.String({ pattern: NAME_PATTERN }),
  /** A task document. The cluster that imports it validates the fields. */
  document: Type.Record(Type.String(), Type.Unknown()),
  /**
   * The image's full name, or its pinned reference if another version has that name in the export. Empty if the task has none, or
   * names it by digest, which only a registry can supply.
   */
  image: Str(512),
  /** The version that wrote its data. Since records version 11. */
  pins: Type.Optional(ImagePins),
  desired: Type.Union([Type.Literal('running'), Type.Literal('stopped')]),
  data: Type.Array(DataSchema, { maxItems: LIMITS.replicasPerTask }),
  /** Uploaded project files that it mounts. */
  seeds: Type.Optional(Seeds),
});
export type ExportedTask = Static<typeof TaskSchema>;

const ImageSchema = Closed({
  name: Str(512),
  /** The engine's image id, used to recognize an unchanged image. */
  id: Str(128),
  whole: ChunkIdSchema,
  /** Stacks that are down, and used it when they last ran. */
  stacks: Type.Optional(Type.Array(Str(128))),
  config: Bytes,
  /** Present if the image came from containerd's image store. */
  manifest: Type.Optional(Bytes),
  layers: Type.Array(Closed({ diffId: Str(128), sizeBytes: Whole(), blocks: Type.Array(ChunkIdSchema) }), {
    maxItems: 1024,
  }),
});
export type ExportedImage = Static<typeof ImageSchema>;

const ManifestSchema = Closed({
  clusterId: Str(128),
  dataKeys: Type.Array(Bytes, { minItems: 1, maxItems: LIMITS.dataKeys }),
  /** Features' records, each as base64url of dag-cbor. */
  records: Type.Optional(Type.Array(Closed({ key: Str(1024), value: Type.String() }))),
  settings: Type.Record(Str(128), Str(4096)),
  /** The service network's domain, if one was chosen. */
  domain: Type.Optional(Str(120)),
  replicatesByDefault: Type.Optional(Type.Boolean()),
  tasks: Type.Array(TaskSchema, { maxItems: LIMITS.tasks }),
  /** Data that has no slot now: of scaled-down tasks, and of stacks and architectures that are down. */
  keptData: Type.Optional(Type.Array(Type.Pick(TaskSchema, ['name', 'data'], CLOSED), { maxItems: LIMITS.dataSets })),
  /** The shipped files of chains and architectures, and the data sets of architectures, which no task need mount. */
  seeds: Type.Optional(Seeds),
  /** The inputs of schedules, by the schedule's name. */
  jobInputs: Type.Optional(Type.Array(Closed({ name: Str(63), root: ChunkIdSchema }))),
  images: Type.Array(ImageSchema, { maxItems: MAX_IMAGES }),
  /** What is outdated or missing, a sentence each. A restore shows them. */
  lacks: Type.Optional(Type.Array(Type.String(), { maxItems: MAX_LACKS })),
});
export type Manifest = Static<typeof ManifestSchema> & { members?: Static<typeof Members> };

const checkAbout = checker(AboutSchema);
const checkManifest = checker(ManifestSchema);
const checkMembers = checker(Members);
const checkFile = checker(
  Type.Object({ version: Whole(1), about: Type.Unknown(), sealed: Bytes, members: Type.Optional(Bytes) }),
);

export function aboutOf(manifest: Manifest, at: About['at']): About {
  const { tasks, images, keptData = [], seeds: shipped = [], jobInputs = [] } = manifest;
  const sets = [...tasks, ...keptData].flatMap((task) => task.data);
  const seeds = [...shipped, ...jobInputs, ...tasks.flatMap((task) => task.seeds ?? [])];
  return {
    at,
    tasks: tasks.length,
    images: images.length,
    sizeBytes: sets.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0),
    whole: [...new Set([...[...sets, ...seeds].map(({ root }) => root), ...images.map(({ whole }) => whole)])],
  };
}

export function sealManifest(body: Uint8Array, about: About, key: Uint8Array, members?: Uint8Array): Uint8Array {
  const pack = (bytes: Uint8Array): Uint8Array => seal(key, zstdCompressSync(bytes), encodeCbor(about));
  return encodeCbor({ version: FORMAT_VERSION, about, sealed: pack(body), ...(members && { members: pack(members) }) });
}

export interface SealedManifest {
  readonly about: About;
  /** Throws refused if the key is wrong or the file was modified. */
  open(key: Uint8Array): Manifest;
}

/** Throws wrong_version or invalid_input. `name` appears in the errors. */
export function decodeManifest(bytes: Uint8Array, name: string): SealedManifest {
  const file = decode(bytes, checkFile, name);
  if (file.version > FORMAT_VERSION) throw laterVersion(name, file.version);
  const checked = checkAbout(file.about);
  if (!checked.ok) throw damaged(name, checked.error);
  const about = checked.value;
  function unpack<T>(key: Uint8Array, sealed: Uint8Array, check: (value: unknown) => Checked<T>): T {
    const packed = unseal(key, sealed, encodeCbor(about));
    if (packed === undefined)
      throw new TaskOrgError('refused', `${name} is sealed with another recovery key, or was changed`, {
        hint: 'if the keys were rotated, give the newest key file; or take an earlier export with --at',
      });
    return decode(zstdDecompressSync(packed, { maxOutputLength: MAX_BYTES }), check, name);
  }
  const open = (key: Uint8Array): Manifest => ({
    ...unpack(key, file.sealed, checkManifest),
    ...(file.members && { members: unpack(key, file.members, checkMembers) }),
  });
  return { about, open };
}

function decode<T>(bytes: Uint8Array, check: (value: unknown) => Checked<T>, name: string): T {
  const decoded = decodeCbor(bytes, MAX_BYTES);
  const checked = decoded.ok ? check(decoded.value) : decoded;
  if (!checked.ok) throw damaged(name, checked.error);
  return checked.value;
}

export const damaged = (name: string, why: string): TaskOrgError =>
  new TaskOrgError('invalid_input', `${name} is damaged: ${why}`, {
    hint: 'take another of the exports with --at, or another copy of the directory; the next export writes an intact one',
  });

export const laterVersion = (name: string, version: number): TaskOrgError =>
  new TaskOrgError('wrong_version', `${name} has form ${version}, this release knows form ${FORMAT_VERSION}`, {
    hint: 'use the release of task-org that wrote it, or a later one',
  });

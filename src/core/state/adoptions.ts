import { type Static, Type } from 'typebox';
import { MOUNT_KINDS } from '#model/mount-kinds.ts';
import { Closed, NodeIdSchema, Str, TaskIdSchema, WallSchema, Whole } from '#model/record-schemas.ts';
import { HISTORIES, type TaskSpec } from '#model/task-spec.ts';
import { defineRecord } from './descriptors.ts';
import { peerName } from './peer-name.ts';
import type { ClusterState } from './types.ts';

// Stacks that were, or are being, moved from Docker or back to it. See src/features/applications/adopt/README.md.

export const ADOPTION_VERSION = 11;
export const MAX_ADOPTED_MOUNTS = 256;
/** From this version on, an adoption's choices may have `home`. */
export const HOME_VERSION = 15;
export const BACKUP_CHOICES = [...HISTORIES, 'off'] as const;

/** First records version in which a folder that several stacks use can be replicated. */
export const SHARED_FOLDERS_VERSION = 15;

/** Says that a bind or a Docker volume is `subPath` of a shared folder, and that the folder's machine has this at `hostPath`. */
export const FolderLink = Closed({
  /** A path as in `binds`, or the name of a Docker volume. */
  source: Str(1024),
  isVolume: Type.Optional(Type.Literal(true)),
  folder: Str(63),
  subPath: Str(1024),
  hostPath: Str(1024),
});
export type FolderLink = Static<typeof FolderLink>;

/** What `adopt` decided. Every later `up` applies it to the project's files. */
export const AdoptionChoices = Closed({
  replication: Type.Boolean(),
  /** `path` is relative to the project's directory if the file writes it so. `host`: treated like an absolute bind without a kind. */
  binds: Type.Array(Closed({ path: Str(1024), as: Type.Enum([...MOUNT_KINDS, 'host']) }), {
    maxItems: MAX_ADOPTED_MOUNTS,
  }),
  /** The binds that are live folders, by the same paths. */
  live: Type.Optional(Type.Array(Str(1024), { maxItems: MAX_ADOPTED_MOUNTS })),
  /** The mounts of folders that other stacks use too. Since version 15, like the next. */
  folderLinks: Type.Optional(Type.Array(FolderLink, { maxItems: MAX_ADOPTED_MOUNTS })),
  /** The stack is no project, but holds this folder for the stacks that use it. */
  sharedFolder: Type.Optional(Closed({ path: Str(1024), dockerVolume: Type.Optional(Str(255)) })),
  /** The volumes of images. They are declared as anonymous volumes, so that they exist before any container does. */
  volumes: Type.Array(Closed({ service: Str(128), target: Str(1024) }), { maxItems: MAX_ADOPTED_MOUNTS }),
  /** Written up to version 14, and unused. The constraints of a deployed service name its machine. */
  deviceHost: Type.Optional(Str(128)),
  /** The addresses at which Docker published those ports of a service that name none. Since version 15. */
  bindings: Type.Optional(
    Type.Array(Closed({ service: Str(128), addresses: Type.Array(Str(45), { minItems: 1, maxItems: 2 }) }), {
      maxItems: MAX_ADOPTED_MOUNTS,
    }),
  ),
  /** The names by which the machine's scripts reach the containers of services without a `container_name`. Since version 15. */
  containerNames: Type.Optional(
    Type.Array(Closed({ service: Str(128), name: Str(253) }), { maxItems: MAX_ADOPTED_MOUNTS }),
  ),
  /** What `~` and `$HOME` stood for under Docker, if the project uses them. Since version 15. */
  home: Type.Optional(Str(1024)),
  /** Of its services, unless the project's files give one. Since version 12. */
  priority: Type.Optional(Type.Integer({ minimum: -1000, maximum: 1000 })),
  /** Of one service, or else of all, unless the project's files choose. Since version 13. */
  backups: Type.Optional(
    Type.Array(Closed({ service: Type.Optional(Str(128)), choice: Type.Enum(BACKUP_CHOICES) }), {
      maxItems: MAX_ADOPTED_MOUNTS,
    }),
  ),
  /** The size of each replicated task's data, and the machine that gets it if that is not the adopting one. Since version 13. */
  holders: Type.Optional(
    Type.Array(Closed({ task: Str(128), sizeBytes: Whole(), node: Type.Optional(NodeIdSchema) }), {
      maxItems: MAX_ADOPTED_MOUNTS,
    }),
  ),
});
export type AdoptionChoices = Static<typeof AdoptionChoices>;

export const Attempt = Type.String({ pattern: '^[0-9a-f]{0,32}$' });

const STATE = {
  phase: Type.Enum(['copying', 'starting', 'failed', 'adopted', 'ejected']),
  /** Identifies one run of a command. Empty once that run may no longer start the stack. */
  attempt: Attempt,
  /** The machine whose Docker has, or had, the project. */
  node: NodeIdSchema,
  /** When the phase began. */
  at: WallSchema,
};

export const Adoption = Closed({
  ...STATE,
  choices: Type.Optional(AdoptionChoices),
  /** Of an ejected stack, in case Docker cannot start it: the tasks that ran, and this record as it was. */
  undo: Type.Optional(
    Closed({ start: Type.Array(TaskIdSchema, { maxItems: 512 }), before: Type.Optional(Closed(STATE)) }),
  ),
});
export type Adoption = Static<typeof Adoption>;

/** By stack. A record lasts as long as the stack's data. */
export const adoptions = defineRecord({
  prefix: 'adoption',
  schema: Adoption,
  exportedSince: ADOPTION_VERSION,
  restorable: true,
});

export const adoptionPhase = (
  state: ClusterState,
  { stack }: Pick<TaskSpec, 'stack'>,
): Adoption['phase'] | undefined => (stack === undefined ? undefined : adoptions.get(state, stack)?.phase);

/** What `adopt` has planned for a task's data. Undefined if it has planned nothing. */
export const holderChoice = (choices: AdoptionChoices | undefined, task: string) =>
  choices?.holders?.find((one) => one.task === task);

/** The size that a task's data will have once `adopt` has copied it. It is 0 at any other time. */
export function expectedBytes(state: ClusterState, spec: Pick<TaskSpec, 'stack' | 'name'> | undefined): number {
  const { phase, choices } = (spec?.stack !== undefined && adoptions.get(state, spec.stack)) || {};
  return (phase === 'copying' && holderChoice(choices, spec?.name ?? '')?.sizeBytes) || 0;
}

/** Clients reach a stack only once it is adopted. Until then Docker needs the ports, and may get the project back. */
export function withoutUnadoptedPorts(state: ClusterState, spec: TaskSpec): TaskSpec {
  if ((adoptionPhase(state, spec) ?? 'adopted') === 'adopted') return spec;
  const { address: _address, domains: _domains, ...rest } = spec;
  return { ...rest, ports: [] };
}

const NOT_RUNNABLE = { copying: 'has only a part of its data', failed: 'went back to Docker', ejected: 'was ejected' };

/** Why the stack's services must not run: Docker has the present data. */
export function whyNotRunnable(state: ClusterState, stack: string | undefined): string | undefined {
  const { phase, node } = (stack !== undefined && adoptions.get(state, stack)) || {};
  if (node === undefined || phase === undefined || phase === 'starting' || phase === 'adopted') return undefined;
  const next = `There, task-org adopt ${stack} moves it in; task-org compose -p ${stack} down -v deletes the cluster's copy`;
  return `stack ${stack} ${NOT_RUNNABLE[phase]}, and Docker on ${peerName(state, node)} has its present data. ${next}`;
}

import { type Static, Type } from 'typebox';
import { LIMITS } from '#model/limits.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import { SEED_PATTERN } from '#model/task-spec.ts';
import { TrashRef } from '#services/api/schemas-trash.ts';
import { STACK_LIMITS } from '../model.ts';
import { Flag, StackChange } from '../schemas.ts';

// Bodies of the routes that stop, start, signal and remove a stack's services.

const services = Type.Optional(Type.Array(Str(128), { maxItems: 1000, description: 'all by default' }));
export const timeout = Type.Optional(
  Type.Integer({ ...Whole(0, 600), description: "seconds until SIGKILL, instead of each service's own" }),
);

export const Binds = Type.Array(Closed({ volume: Str(63), seed: Type.String({ pattern: SEED_PATTERN }) }), {
  maxItems: 1000,
  description: 'volumes of relative binds, each with the uploaded project files that it is to have',
});
export type Binds = Static<typeof Binds>;

export const StopRequest = Closed({ services, timeout });
export type StopRequest = Static<typeof StopRequest>;

export const StartRequest = Closed({ services, binds: Type.Optional(Binds) });
export const RestartRequest = Closed({
  ...StartRequest.properties,
  timeout,
  noDeps: Flag('do not restart services that depend on these'),
});
export type RestartRequest = Static<typeof RestartRequest>;

export const KillRequest = Closed({
  services,
  signal: Type.Optional(Type.String({ maxLength: 16, description: 'SIGKILL by default' })),
});
export type KillRequest = Static<typeof KillRequest>;

const Names = (description: string) =>
  Type.Array(Type.String({ maxLength: 63 }), { maxItems: STACK_LIMITS.services * LIMITS.volumesPerTask, description });

const NamedData = Closed({
  volumes: Names('the volumes to delete, by their names in task documents'),
  tasks: Names('the tasks whose anonymous volumes are deleted'),
});
export type NamedData = Static<typeof NamedData>;

const unprotected = Flag('also delete volumes without backups, for good');

export const DownRequest = Closed({
  ...NamedData.properties,
  services: Type.Optional(
    Type.Array(Str(128), { maxItems: 1000, description: 'remove only these; volumes that others use stay' }),
  ),
  timeout,
  unprotected,
});
export type DownRequest = Static<typeof DownRequest>;

export const StackRemoval = Type.Object({
  ...StackChange.properties,
  trash: Type.Optional(Type.Array(TrashRef)),
  kept: Type.Optional(Type.Array(Type.String(), { description: 'the data that stays because it was not named' })),
  isIncomplete: Flag('some data that was to be deleted stays, or a service may still run; the warnings say why'),
});
export type StackRemoval = Static<typeof StackRemoval>;

export const RemoveRequest = Closed({
  services,
  stop: Flag('stop running ones, which otherwise stay'),
  volumes: Flag('delete anonymous volumes'),
});
export type RemoveRequest = Static<typeof RemoveRequest>;

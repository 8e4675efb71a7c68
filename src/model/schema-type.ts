import type { Static, TSchema } from 'typebox';
import type { ReplicaCause } from './cause.ts';
import type { ImagePin } from './image-pin.ts';
import type { TaskSpec } from './task-spec.ts';

/** Types with mutable arrays that records and commands embed. A readonly copy could not be passed where they are expected. */
type Embedded = TaskSpec | TaskSpec['volumes'] | ImagePin[] | ReplicaCause;

/** Branded ids count as objects, so primitives are matched first. */
type DeepReadonly<T> = T extends string | number | Uint8Array | Embedded
  ? T
  : T extends object
    ? { readonly [K in keyof T]: DeepReadonly<T[K]> }
    : T;

/** The values that fit a schema, deeply readonly. */
export type TypeOf<S extends TSchema> = DeepReadonly<Static<S>>;

/** The values that fit any schema of a table. */
export type UnionOf<T extends Record<string, TSchema>> = { [K in keyof T]: TypeOf<T[K]> }[keyof T];

/** `Omit` for each member of a union. */
export type Without<T, K extends string> = T extends unknown ? Omit<T, K> : never;

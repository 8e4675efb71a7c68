import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';

// The tie-breaker of two machines: what is asked of its store, and what is reported. See core/tie-breaker/README.md.

export const TIE_BREAKER_ERROR_LENGTH = 300;
export const STORE_TIMEOUT_MS = 8000;
export const SET_TIE_BREAKER = 'task-org cluster tie-breaker set';
export const LOCATIONS_HINT =
  'name an absolute directory, sftp://USER@HOST/PATH, s3://BUCKET/PATH or a target of task-org offsite ls';

/** Of a store or a pairing. It becomes part of file names. */
export const TieBreakerId = Type.String({ pattern: '^[a-z0-9-]{1,64}$' });

export type StoreRequest =
  | { readonly op: 'read' | 'remove'; readonly name: string }
  /** It has no effect if the name exists. */
  | { readonly op: 'create'; readonly name: string; readonly value: string };

/** `value` is what was read or created. It is null if the record is absent, or if another was there first. */
export type StoreReply = { readonly value: string | null } | { readonly error: string };

/**
 * - `offered`: the master has prepared a pairing, and waits for the other machine to confirm it.
 * - `ready`: this machine could take over. `watching`: it could once the store has answered for long enough.
 * - `claimed`: its own claim has used the pairing up. `lost`: its partner's has.
 * - `alone`: it has the only vote. `conflict`: both machines have taken over.
 * - `superseded`: its partner has recovered by force, and has declared it dead.
 * - `failing`: a request failed. `missing`: the store is empty or not mounted. `overwrites`: it has replaced a record.
 */
const STATES = [
  ...(['offered', 'ready', 'watching', 'claimed', 'lost', 'alone', 'conflict', 'superseded'] as const),
  ...(['failing', 'missing', 'rolled-back', 'overwrites'] as const),
];

export const TieBreakerFact = Closed({
  pairing: TieBreakerId,
  state: Type.Enum(STATES),
  error: Type.Optional(Type.String({ maxLength: TIE_BREAKER_ERROR_LENGTH })),
  /** The number of its newest mark in the store. */
  mark: Type.Optional(Type.Integer({ minimum: 0 })),
  hasTakenOver: Type.Optional(Type.Literal(true)),
  /** When the partner made its claim, by its clock. */
  lostAt: Type.Optional(Type.Number()),
  /** It stays for a while after a new pairing has repaired that. */
  wasRolledBack: Type.Optional(Type.Literal(true)),
});
export type TieBreakerFact = Static<typeof TieBreakerFact>;

export const TieBreakerView = Type.Object(
  {
    location: Type.Union([Type.String(), Type.Null()], { description: 'null: none is set' }),
    state: Type.Enum(['none', 'unused', 'pairing', 'ready', 'alone', 'waiting', 'failing']),
    message: Type.String(),
    next: Type.Optional(Type.String({ description: 'what to do; set if the message describes a problem' })),
    withoutData: Type.Optional(
      Type.Array(Type.Object({ node: Type.String(), tasks: Type.Array(Type.String()) }), {
        description: "with state pairing: either machine can take over the vote, but this one lacks these tasks' data",
      }),
    ),
    atStake: Type.Optional(Type.String({ description: 'what a forced recovery on this machine would lose' })),
  },
  { description: 'absent unless the cluster has two machines or a tie-breaker' },
);
export type TieBreakerView = Static<typeof TieBreakerView>;

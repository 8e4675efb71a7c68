import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { TaskRecord } from '#model/records.ts';
import { hashText } from '#model/rendezvous.ts';
import { ChainRecord, DEFAULT_SESSION, Links, SessionRecord, type Variant } from '../model.ts';
import { taskNamed } from '#core/state/task-named.ts';

export const chains = defineRecord({ prefix: 'chain', schema: ChainRecord, exportedSince: 8 });
/** By `CHAIN.SESSION`. */
export const sessions = defineRecord({ prefix: 'chain-session', schema: SessionRecord, exportedSince: 8 });
/** By the id of the machine that measured them. */
export const links = defineRecord({ prefix: 'chain-links', schema: Links });

export const sessionKey = (chain: string, session = DEFAULT_SESSION): string => `${chain}.${session}`;

export const sessionOf = (state: ClusterState, chain: string, session?: string): SessionRecord | undefined =>
  sessions.get(state, sessionKey(chain, session));

/** Sorted by name. */
export const sessionsOf = (state: ClusterState, chain: string): SessionRecord[] =>
  [...sessions.all(state).values()].filter((one) => one.chain === chain).sort((a, b) => (a.name < b.name ? -1 : 1));

/** The tasks that a session has now. */
export const tasksOfSession = (state: ClusterState, session: SessionRecord | undefined): TaskRecord[] =>
  [...(session?.stages ?? []), ...(session?.previous ?? [])].flatMap(({ task }) => taskNamed(state, task) ?? []);

const digests = new WeakMap<Variant, number>();

/** Changes when the variant needs new tasks. Canonical CBOR makes it independent of key order. */
export function variantDigest(variant: Variant): number {
  const { task, port, path, concurrency } = variant;
  const digest = digests.get(variant) ?? hashText(encodeCbor([task, port, path, concurrency]).join());
  digests.set(variant, digest);
  return digest;
}

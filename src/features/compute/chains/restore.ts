import type { ApiClient } from '#client/api-client.ts';
import { type ExportedState, type FeatureRestore, isRecordOf, recordsOf } from '#features/restore-hooks.ts';
import { chainClient } from './client.ts';
import { chains, sessions } from './core/records.ts';
import { keptValues } from './model/parameters.ts';
import { CHAIN_LABEL, isActive, type SessionRecord, sessionLabel } from './model.ts';

/** A session's plan names machines of the exported cluster, so it is started anew. Handlers have no data. */
export function chainRestore(
  client: ApiClient,
  manifest: ExportedState,
  isOwned: (chain: string) => boolean,
): FeatureRestore {
  const api = chainClient(client);
  const exported = [...recordsOf(manifest, sessions).values()];

  async function start(session: SessionRecord): Promise<void> {
    const existing = (await api.get(session.chain)).sessions.find(({ name }) => name === session.name);
    if (existing?.state === 'starting' || existing?.state === 'running') return;
    const spec = recordsOf(manifest, chains).get(session.chain)?.spec;
    const values = spec && keptValues(spec, session.parameters);
    if (isActive(session)) await api.start(session.chain, session.name, values);
    else if (existing === undefined) await api.init(session.chain, session.name, values);
  }

  return {
    ownsRecord: (key) => isRecordOf([sessions], key),
    actionFor: ({ name, document }) => {
      const chain = document.labels?.[CHAIN_LABEL];
      return chain !== undefined && name.startsWith(`${chain}.`) ? 'skip' : undefined;
    },
    starts: () =>
      exported
        .filter(({ chain, expiresAt }) => expiresAt === undefined && !isOwned(chain))
        .map((session) => [`chain ${sessionLabel(session)}`, () => start(session)]),
  };
}

import { setTimeout as delay } from 'node:timers/promises';
import type { PreStartHook } from '../../../ports/replica-hooks.ts';
import type { FeatureContext } from '../../context.ts';
import { openEnv, sealEnv } from '../../secrets/service.ts';
import { configurations, instances } from '../model/records.ts';
import { mapTexts, referenceKey, resolvePlaceholders } from '../model/template.ts';

const POLL_MS = 50;

/** Outputs are encrypted like variables of the instance that produced them. */
export const sealOutput = (keys: FeatureContext['dataKeys'], instance: string, output: string): string =>
  sealEnv(keys, instance, { output }).output ?? '';

/** Holds a replica back until the master has resolved its references, then fills them in. */
export const fillReferences =
  ({ driver: { peer }, dataKeys }: FeatureContext): PreStartHook =>
  async (replica, { signal, onProgress }) => {
    const { stack, name, command, args, env } = replica.spec;
    if (stack === undefined) return replica;
    const { references = [] } =
      configurations.get(peer.state(), stack)?.entities.find(({ spec }) => spec.name === name) ?? {};
    if (references.length === 0) return replica;
    const known = () => instances.get(peer.state(), stack)?.values ?? {};
    for (let reported = ''; ; await delay(POLL_MS, undefined, { signal })) {
      const missing = references.find((reference) => known()[referenceKey(reference)] === undefined);
      const reason = missing
        ? `waits for the ${missing.port === null ? 'output' : 'address'} of ${missing.entity}`
        : '';
      if (reason !== reported) onProgress(reason);
      if (missing === undefined) break;
      reported = reason;
    }
    const values = new Map(
      references.map((reference) => {
        const output = known()[referenceKey(reference)] ?? '';
        return [referenceKey(reference), openEnv(dataKeys, reference.instance, { output }).output ?? ''];
      }),
    );
    const plain = { command, args, env: openEnv(dataKeys, stack, env) };
    const filled = mapTexts(plain, '', (text) => resolvePlaceholders(text, values));
    return { ...replica, spec: { ...replica.spec, ...filled, env: sealEnv(dataKeys, stack, filled.env) } };
  };

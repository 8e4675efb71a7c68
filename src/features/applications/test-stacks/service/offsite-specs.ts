import { TaskOrgError } from '#model/errors.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { SECRET_KINDS } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { StackValue } from '#features/applications/compose/schemas.ts';
import { storeValues, withStoredNames } from '#features/applications/compose/service.ts';
import { hasSecret, SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { decrypt, openEnv, sealEnv } from '#features/applications/secrets/restore.ts';
import { secretValue } from '#features/applications/secrets/service.ts';
import type { StoredStack } from '#features/data/offsite/service.ts';
import { recordsOf } from '#features/restore-hooks.ts';
import type { Definition } from '#features/applications/stack-history/service.ts';

// Takes a stack's specs, image versions and secrets from an off-site snapshot, which may be another cluster's.

function specOf({ name, document, pins }: StoredStack['tasks'][number]): TaskSpec {
  const parsed = parseTaskDocument(document);
  if (parsed.ok) return { ...parsed.spec, ...(pins && { imagePins: pins }) };
  throw new TaskOrgError('wrong_version', `this release cannot read the definition of ${name}`, {
    details: parsed.issues,
    hint: 'use the release of task-org that wrote it, or a later one',
  });
}

/** The values that the cluster lacks, or has replaced, by `KIND/NAME`. Each is named after the test stack, so that no other test stack shares it. */
function missingValues(api: ApiContext, testStack: string, saved: StoredStack): Map<string, StackValue> {
  const state = api.driver.peer.state();
  const values = new Map<string, StackValue>();
  for (const kind of SECRET_KINDS)
    for (const [name, { sealed }] of recordsOf(saved, SECRET_TABLES[kind])) {
      const value = decrypt(saved.dataKeys ?? api.dataKeys, `${kind}/${name}`, sealed);
      if (hasSecret(state, kind, name) && value.equals(secretValue(state, api.dataKeys, kind, name))) continue;
      values.set(`${kind}/${name}`, {
        kind,
        name: `${testStack}_${name}`.slice(0, 128),
        data: value.toString('base64'),
      });
    }
  return values;
}

/** Stores nothing. The specs name the `values` as they will be stored for the test stack. */
export async function offsiteSpecs(
  api: ApiContext,
  { stack, testStack }: { readonly stack: string; readonly testStack: string },
  saved: StoredStack,
): Promise<Definition> {
  const missing = missingValues(api, testStack, saved);
  const values = [...missing.values()];
  const stored = await storeValues(api, testStack, { tasks: [], values }, true);
  const names = new Map([...missing].map(([key, { kind, name }]) => [key, stored.get(`${kind}/${name}`) ?? name]));
  const specs = saved.tasks.map(specOf).map((spec) => ({
    ...withStoredNames(spec, names),
    env: sealEnv(api.dataKeys, stack, openEnv(saved.dataKeys ?? api.dataKeys, stack, spec.env)),
  }));
  const notes = specs.flatMap(({ runtime, imagePins, name, service = name, image }) =>
    runtime === 'docker' && imagePins === undefined
      ? `${service} runs what ${image} names now, as the snapshot does not record its version`
      : [],
  );
  return { specs, values, notes };
}

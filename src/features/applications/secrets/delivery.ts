import { basename, join } from 'node:path';
import { withOwnBinds } from '#core/reconcile/own-binds.ts';
import { resolveUser } from '#adapters/process/users.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { Bind } from '#model/task-container.ts';
import { deliveredReferences, type SecretKind, targetPath } from '#model/task-secrets.ts';
import { isSealed, openEnv } from './cipher.ts';
import type { SecretFile, SecretFiles } from './files.ts';
import { envOwner } from './model.ts';
import { asVariable, secretValue } from './values.ts';

/** The replica as its runtime is to start it: with decrypted variables, and with its files in place. */
export async function deliverSecrets(
  replica: DesiredReplica,
  state: ClusterState,
  keys: readonly Uint8Array[],
  store: SecretFiles,
): Promise<DesiredReplica> {
  const { spec } = replica;
  const isProcess = spec.runtime === 'process';
  const env = openEnv(keys, envOwner(spec), spec.env);
  const secretEnv = Object.entries(spec.env)
    .filter(([, value]) => isSealed(value))
    .map(([name]) => name);
  const owner = (isProcess ? resolveUser(spec.user).uid : null) ?? undefined;
  const files: (SecretFile & { readonly kind: SecretKind; readonly target: string })[] = [];
  for (const reference of deliveredReferences(spec)) {
    const { kind, source, mode = '0444', uid = owner, gid } = reference;
    const value = secretValue(state, keys, kind, source);
    if (reference.env === undefined) {
      const target = targetPath(kind, reference);
      const name = `${kind}s/${isProcess ? basename(target) : files.length}`;
      files.push({ kind, name, target, value, mode: Number.parseInt(mode, 8), uid, gid });
    } else {
      env[reference.env] = asVariable(value, `${kind} ${source}`);
      secretEnv.push(reference.env);
    }
  }
  const binds: Bind[] = [];
  if (files.length > 0) {
    const directory = await store.write(formatReplicaId(replica), files, owner);
    for (const { kind, name, target } of files)
      if (isProcess) env[`TASKORG_${kind.toUpperCase()}S`] = join(directory, `${kind}s`);
      else binds.push({ source: join(directory, name), target, readOnly: true });
  }
  return withOwnBinds({ ...replica, secretEnv, spec: { ...spec, env } }, binds);
}

import { expect, it } from 'vitest';
import { credentialsFor } from '#adapters/docker/images/registry-credentials.ts';
import { admitSpec } from '#features/applications/secrets/admission.ts';
import { decrypt, encrypt, openEnv, sealEnv } from '#features/applications/secrets/cipher.ts';
import { SecretFiles } from '#features/applications/secrets/files.ts';
import { secretRestore } from '#features/applications/secrets/restore.ts';
import { asVariable, parseLogin } from '#features/applications/secrets/values.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const key = new Uint8Array(32).fill(1);
const other = new Uint8Array(32).fill(2);

it('decrypts only an intact value, under its own name and key', () => {
  const sealed = encrypt([key], 'secret/a', Buffer.from('value'));
  expect(decrypt([other, key], 'secret/a', sealed).toString()).toBe('value');
  expect(() => decrypt([other], 'secret/a', sealed)).toThrow('another cluster');
  expect(() => decrypt([key], 'secret/b', sealed)).toThrow('another cluster');
  for (const [i, byte] of sealed.entries())
    for (const damaged of [sealed.with(i, byte ^ 1), sealed.slice(0, i)])
      expect(() => decrypt([key], 'secret/a', damaged)).toThrow('damaged');
});

it('seals an environment deterministically, without showing which variables are equal', () => {
  const env = { A: 'é\n=', B: 'é\n=', EMPTY: '' };
  const sealed = sealEnv([key], 'shop', env);
  expect(sealed.A).not.toBe(sealed.B);
  for (const again of [env, sealed]) expect(sealEnv([key], 'shop', again)).toEqual(sealed);
  expect(openEnv([key], 'shop', sealed)).toEqual(env);
});

const WEB = { name: 'web', image: 'nginx:1', env: { PASSWORD: 'swordfish' } };

async function withWeb(version: number) {
  const api = await recordsApi(version);
  Object.assign(api.ctx, { admit: (spec: TaskSpec) => admitSpec(api.ctx, spec) });
  await api.call('POST', '/tasks', WEB);
  return api;
}

it('seals the variables of a task outside a stack, and finds the same document unchanged', async () => {
  const { call, ctx, task } = await withWeb(15);
  const { spec } = task('web');
  expect(JSON.stringify(task('web'))).not.toContain('swordfish');
  for (const env of [WEB.env, spec.env])
    expect(await call('PUT', '/tasks/web', { ...WEB, env })).toMatchObject({ changed: false });
  expect(() => openEnv(ctx.dataKeys, 'web', spec.env)).toThrow('another cluster or name');
  const restore = secretRestore({} as never, { dataKeys: ctx.dataKeys } as never);
  expect(restore.overridesFor?.({ document: spec } as never)).toEqual({ env: WEB.env });
});

it('seals variables that were stored in the clear only with a change that restarts the task', async () => {
  const { call, run, task } = await withWeb(14);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '15' });
  expect(await call('PUT', '/tasks/web', WEB)).toMatchObject({ changed: false });
  await call('PUT', '/tasks/web', { ...WEB, replicas: 2 });
  expect(task('web').spec).toMatchObject({ replicas: 2, env: WEB.env });
  await call('PUT', '/tasks/web', { ...WEB, image: 'nginx:2' });
  expect(task('web').spec.env.PASSWORD).toMatch(/^task-org-sealed:/);
});

it.each([0, 255])('refuses byte %i in a variable', (byte) => {
  expect(() => asVariable(Buffer.from([65, byte]), 'secret a')).toThrow('secret a is binary');
});

it('writes no file without a tmpfs', async () => {
  await expect(new SecretFiles('peer', []).write('replica', [])).rejects.toThrow('no writable tmpfs');
});

it("uses the cluster's registry login", async () => {
  const found = await credentialsFor('r.test', new AbortController().signal, {}, () =>
    parseLogin(Buffer.from('me:a:b\r\n')),
  );
  expect(found).toEqual({ serveraddress: 'r.test', username: 'me', password: 'a:b' });
  expect(() => parseLogin(Buffer.from('token'))).toThrow('USER:PASSWORD');
});

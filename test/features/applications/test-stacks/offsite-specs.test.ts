import { expect, it } from 'vitest';
import { storeValues } from '#features/applications/compose/service.ts';
import { encrypt, openEnv, sealEnv } from '#features/applications/secrets/restore.ts';
import { secretValue } from '#features/applications/secrets/service.ts';
import { offsiteSpecs } from '#features/applications/test-stacks/service/offsite-specs.ts';
import { encodeCbor } from '#model/cbor.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { TEST_STACK, PIN } from './site.ts';

it("reads another cluster's snapshot, and gives the test stack its own secrets only where this cluster's differ", async () => {
  const { ctx, state, call } = await recordsApi(14);
  const dataKeys = [new Uint8Array(32).fill(7)];
  const names = ['same', 'changed', 'gone'];
  for (const [name, value] of Object.entries({ same: 'same then', changed: 'now' }))
    await call('POST', '/secrets', { name, data: Buffer.from(value).toString('base64') });
  const records = names.map((name) => {
    const record = { name, createdAt: 0, sealed: encrypt(dataKeys, `secret/${name}`, Buffer.from(`${name} then`)) };
    return { key: `secret/${name}`, value: Buffer.from(encodeCbor(record)).toString('base64url') };
  });
  const task = (name: string, fields: object) => {
    const document = { name, stack: 'shop', image: 'shop:1', ...fields };
    return { name, document, image: '', desired: 'running' as const, data: [] };
  };
  const web = task('shop-web', { env: sealEnv(dataKeys, 'shop', { WORD: 'old' }), secrets: names });
  const saved = { at: 1, dataKeys, records, tasks: [{ ...web, pins: [PIN] }, task('shop-db', {})] };

  const { specs, values = [], notes } = await offsiteSpecs(ctx, { stack: 'shop', testStack: TEST_STACK }, saved);
  expect(values.map(({ name }) => name)).toEqual([`${TEST_STACK}_changed`, `${TEST_STACK}_gone`]);
  await storeValues(ctx, TEST_STACK, { tasks: [], values: [...values] }, false);
  const { env = {}, secrets = [], imagePins } = specs[0] ?? {};
  expect(
    secrets.map(({ source, target }) => [target, `${secretValue(state, ctx.dataKeys, 'secret', source)}`]),
  ).toEqual(names.map((name) => [name, `${name} then`]));
  expect([openEnv(ctx.dataKeys, 'shop', env), imagePins]).toEqual([{ WORD: 'old' }, [PIN]]);
  expect(notes).toEqual([expect.stringContaining('shop-db runs what shop:1 names now')]);
});

import { expect, test, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { fetchServices } from '#features/applications/compose/cli/project.ts';
import { FeatureViews } from '#services/api/feature-views.ts';
import { submit } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

test("Compose's commands read a stack without asking other machines, and without estimates", async () => {
  const { ctx, run, call } = await recordsApi();
  const ask = vi.fn(async () => undefined);
  const taskFields = vi.fn();
  Object.assign(ctx, { views: new FeatureViews([{ ask, taskFields }]), waiting: async () => new Map() });
  Object.assign(ctx.driver.peer, { members: () => new Map(), replicas: () => [], leader: () => 'n1' });
  run(submit('shop-db', { stack: 'shop', service: 'db' }));
  const client = { get: (path: string) => call('GET', path.replace('/v1', '')) } as unknown as ApiClient;

  expect(await fetchServices(client, 'shop', [])).toMatchObject([{ name: 'shop-db' }]);
  expect(ask).not.toHaveBeenCalled();
  expect(taskFields).toHaveBeenLastCalledWith(true);

  expect(await call('GET', '/stacks/shop')).toMatchObject({ tasks: [{ name: 'shop-db' }] });
  expect(ask).toHaveBeenCalledOnce();
  expect(taskFields).toHaveBeenLastCalledWith(false);
});

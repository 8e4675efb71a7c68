import type { ApiClient } from '../../client/api-client.ts';

export const strategyClient = (_client: ApiClient) => ({});
export const architectureClient = (_client: ApiClient) => ({});
export type StrategyView = never;

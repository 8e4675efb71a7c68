import type { ApiClient } from '../../client/api-client.ts';

export const chainClient = (_client: ApiClient) => ({});
export type ChainView = never;

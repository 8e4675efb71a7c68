import { join } from 'node:path';
import { ApiClient } from '#client/api-client.ts';
import type { Journal } from './journal.ts';

export interface SettleContext {
  readonly client: ApiClient;
  readonly journal: Journal;
  readonly say: (text: string) => void;
  /** An abort leaves the remaining steps to the next call of `settle`. */
  readonly signal?: AbortSignal;
}

/** The peer's client of itself, for the steps that it has in common with the commands. */
export const ownClient = (dataDir: string): ApiClient => new ApiClient({ host: `unix:${join(dataDir, 'api.sock')}` });

import { RequestProcess } from '../../adapters/process/request-process.ts';
import type { StoreReply } from '../../model/tie-breaker.ts';
import type { HelperRequest, StoreAccess, StoreCall } from './stores/types.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? './stores/main.ts' : './tie-breaker.js', import.meta.url);
/** A request that takes this long ends the helper. The next one then finds a share that was mounted again. */
export const HANG_MS = 15_000;
const IDLE_MS = 30_000;
/** This includes those that were killed and still wait for a share. */
const MAX_HELPERS = 6;
const NO_ANSWER: StoreReply = { error: 'it does not answer' };

interface Helper {
  readonly process: RequestProcess<StoreCall, StoreReply>;
  readonly idle: NodeJS.Timeout;
}

/** By the text of their access. A helper ends by itself when the agent does. */
const helpers = new Map<string, Helper>();
let processes = 0;

function start(key: string): Helper {
  const process: Helper['process'] = new RequestProcess(PROGRAM, () => {
    helpers.delete(key);
    clearTimeout(helper.idle);
  });
  const helper: Helper = { process, idle: setTimeout(process.end, IDLE_MS).unref() };
  helpers.set(key, helper);
  processes++;
  process.child.on('close', () => processes--);
  return helper;
}

/** Sends a request to the store's helper process, which is started if necessary. */
export async function askStore(access: StoreAccess, request: HelperRequest): Promise<StoreReply> {
  const key = JSON.stringify(access);
  if (!helpers.has(key) && processes >= MAX_HELPERS) return NO_ANSWER;
  const { process, idle } = helpers.get(key) ?? start(key);
  const timeout = setTimeout(process.end, HANG_MS).unref();
  idle.refresh();
  return (await process.ask({ access, request }).finally(() => clearTimeout(timeout))) ?? NO_ANSWER;
}

/** Ends the helper of a store that is no longer needed. */
export const closeStore = (access: StoreAccess): void => helpers.get(JSON.stringify(access))?.process.end();

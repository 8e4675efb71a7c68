import { type ChildProcess, fork } from 'node:child_process';
import type { StoreReply } from '../../model/tie-breaker.ts';
import type { HelperRequest, StoreAccess } from './stores/types.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? './stores/main.ts' : './tie-breaker.js', import.meta.url);
/** A request that takes this long ends the helper. The next one then finds a share that was mounted again. */
export const HANG_MS = 15_000;
const IDLE_MS = 30_000;
/** This includes those that were killed and still wait for a share. */
const MAX_HELPERS = 6;
const NO_ANSWER: StoreReply = { error: 'it does not answer' };

interface Helper {
  readonly child: ChildProcess;
  readonly waiting: Map<number, (reply: StoreReply) => void>;
  readonly idle: NodeJS.Timeout;
  end(): void;
}

/** By the text of their access. A helper ends by itself when the agent does. */
const helpers = new Map<string, Helper>();
let processes = 0;
let requests = 0;

function start(key: string): Helper {
  const child = fork(PROGRAM, { execArgv: [], cwd: '/', stdio: ['ignore', 'ignore', 'ignore', 'ipc'] });
  const end = (): void => {
    if (helpers.get(key) === helper) helpers.delete(key);
    clearTimeout(helper.idle);
    child.kill('SIGKILL');
    for (const settle of helper.waiting.values()) settle(NO_ANSWER);
  };
  const helper: Helper = { child, waiting: new Map(), idle: setTimeout(end, IDLE_MS).unref(), end };
  helpers.set(key, helper);
  processes++;
  child.on('close', () => processes--);
  child.on('message', ({ id, reply }: { id: number; reply: StoreReply }) => helper.waiting.get(id)?.(reply));
  child.on('error', end).on('disconnect', end).unref();
  child.channel?.unref();
  return helper;
}

/** Sends a request to the store's helper process, which is started if necessary. */
export async function askStore(access: StoreAccess, request: HelperRequest): Promise<StoreReply> {
  const key = JSON.stringify(access);
  if (!helpers.has(key) && processes >= MAX_HELPERS) return NO_ANSWER;
  const { child, waiting, idle, end } = helpers.get(key) ?? start(key);
  const id = requests++;
  const timeout = setTimeout(end, HANG_MS).unref();
  idle.refresh();
  try {
    return await new Promise((resolve) => {
      waiting.set(id, resolve);
      child.send({ id, access, request });
    });
  } finally {
    clearTimeout(timeout);
    waiting.delete(id);
  }
}

/** Ends the helper of a store that is no longer needed. */
export const closeStore = (access: StoreAccess): void => helpers.get(JSON.stringify(access))?.end();

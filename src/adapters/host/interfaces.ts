import { readdirSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import os, { type NetworkInterfaceInfo } from 'node:os';
import { join } from 'node:path';
import { Worker } from 'node:worker_threads';
import { readText } from './sysfs.ts';

export type Interfaces = NodeJS.Dict<NetworkInterfaceInfo[]>;

/** An answer older than this is checked when it is next asked for. */
const FRESH_MS = 1_000;
/** The two ends of containers' cables come and go with them, and carry no address that others could use. */
const OF_CONTAINERS = /^veth/;

/**
 * `os.networkInterfaces()` asks the kernel under its one lock for all networks (rtnl), which starting containers hold for seconds
 * on end: the event loop stood still, masters were deposed and leases ran out. libp2p and multicast DNS call it all the time,
 * so for the whole process it now gives the last answer at once, and looks behind it whether that still holds.
 * Elsewhere than on Linux it stays as it is.
 */
export async function answerInterfacesAtOnce(): Promise<void> {
  const signature = (): Promise<string> => networksNow('/');
  const signed = await signature().catch(() => undefined);
  if (signed === undefined) return;
  os.networkInterfaces = lastKnown({ signed, answer: os.networkInterfaces() }, signature, askInThread);
  syncBuiltinESMExports();
}

/** `signature` says cheaply whether anything changed; only then is `ask` called. Where either fails, the old answer stands. */
export function lastKnown(
  first: { readonly signed: string; readonly answer: Interfaces },
  signature: () => Promise<string>,
  ask: () => Promise<Interfaces>,
  now: () => number = () => performance.now(),
): () => Interfaces {
  let { signed, answer } = first;
  let checkedAt = Number.NEGATIVE_INFINITY;
  let checking = false;

  async function check(): Promise<void> {
    const signs = await signature();
    if (signs === signed) return;
    answer = await ask();
    signed = signs;
  }

  return () => {
    if (!checking && now() - checkedAt >= FRESH_MS) {
      checking = true;
      void check()
        .catch(() => {})
        .finally(() => {
          checking = false;
          checkedAt = now();
        });
    }
    return answer;
  };
}

/** Addresses (proc(5): fib_trie, if_inet6) and what is plugged in: files that the kernel fills without that lock. */
export async function networksNow(root: string): Promise<string> {
  // Only this one can be large. Reading the others in the thread pool would wake the agent five times for each.
  const v4 = await readFile(join(root, 'proc/net/fib_trie'), 'latin1');
  const names = readdirSync(join(root, 'sys/class/net')).filter((name) => !OF_CONTAINERS.test(name));
  const states = names.map((name) => readText(join(root, 'sys/class/net', name, 'operstate')));
  // Without IPv6 there is no such file.
  const v6 = readText(join(root, 'proc/net/if_inet6')) ?? '';
  const addresses = v6.split('\n').filter((line) => !OF_CONTAINERS.test(line.split(/\s+/)[5] ?? ''));
  return JSON.stringify([v4, addresses, names, states]);
}

/** A thread that only waits costs nobody anything; it lives for one question, so as to take no memory between them. */
function askInThread(): Promise<Interfaces> {
  return new Promise((resolve, reject) => {
    const worker = new Worker(
      `require('node:worker_threads').parentPort.postMessage(require('node:os').networkInterfaces())`,
      {
        eval: true,
      },
    );
    worker.unref();
    worker.once('message', resolve).once('error', reject).once('exit', reject);
  });
}

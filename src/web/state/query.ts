import { useEffect, useState } from 'preact/hooks';
import { call, sleep } from './api.ts';
import { cluster, contact } from './cluster.ts';

const CHECK_MS = 250;

export interface Query<T> {
  readonly data?: T | undefined;
  readonly error?: Error;
}

interface Options<T> {
  /** Refresh at this interval only. By default: every 2 s, and when the cluster's records change. */
  readonly everyMs?: number;
  readonly load?: (path: string, signal: AbortSignal) => Promise<T>;
}

const get = <T>(path: string, signal: AbortSignal): Promise<T> => call<T>('GET', path, undefined, signal);

/** Keeps the answer to a GET fresh, with one request at a time. An error keeps the last answer. */
export function useQuery<T>(path: string, { everyMs, load = get }: Options<T> = {}): Query<T> {
  const [state, setState] = useState<Query<T> & { path?: string }>({});
  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    void (async () => {
      let data: T | undefined;
      while (!signal.aborted) {
        const applied = cluster.value?.applied;
        let dueAt = performance.now() + (everyMs ?? 2000);
        try {
          data = await load(path, AbortSignal.any([signal, contact.signal]));
          if (!signal.aborted) setState({ path, data });
        } catch (error) {
          if (!signal.aborted) setState({ path, data, error: error as Error });
          dueAt = performance.now() + 2000;
        }
        const isDue = () => performance.now() >= dueAt || (everyMs === undefined && applied !== cluster.value?.applied);
        do await sleep(CHECK_MS);
        while (!signal.aborted && (document.hidden || !isDue()));
      }
    })();
    return () => controller.abort();
  }, [path, everyMs, load]);
  return state.path === path ? state : {};
}

/** For a route that answers with `items`. There are none until it has answered. */
export function useList<T>(path: string, options?: Options<{ items: T[] }>): Query<unknown> & { readonly items: T[] } {
  const query = useQuery(path, options);
  return { ...query, items: query.data?.items ?? [] };
}

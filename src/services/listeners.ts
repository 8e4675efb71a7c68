import { type Endpoint, formatEndpoint, type ListenerStatus } from '../model/endpoint.ts';

export interface Listener<Spec = unknown> {
  /** As bound. */
  readonly port: number;
  update?(spec: Spec): void;
  close(): void;
}

const BIND_ERRORS: Readonly<Record<string, string>> = {
  EADDRINUSE: 'the port is in use; stop the program that has it, or choose another port',
  EADDRNOTAVAIL: 'this machine does not have that address',
  EACCES: 'the port needs root or CAP_NET_BIND_SERVICE; choose one above 1023',
};

/** Returns a function that opens, updates and closes listeners to match a list. Its calls must not overlap. */
export function createListenerSet<Spec extends { readonly listen: Endpoint }>(
  open: (spec: Spec) => Promise<Listener<Spec>>,
): (specs: readonly Spec[]) => Promise<ListenerStatus[]> {
  const listeners = new Map<string, Listener<Spec>>();
  return async (specs) => {
    const wanted = new Set(specs.map(({ listen }) => formatEndpoint(listen)));
    for (const [key, listener] of listeners) {
      if (wanted.has(key)) continue;
      listener.close();
      listeners.delete(key);
    }
    const statuses: ListenerStatus[] = [];
    for (const spec of specs) {
      const key = formatEndpoint(spec.listen);
      try {
        const listener = listeners.get(key) ?? (await open(spec));
        listeners.set(key, listener);
        listener.update?.(spec);
        statuses.push({ ...spec.listen, port: listener.port });
      } catch (error) {
        statuses.push({
          ...spec.listen,
          error: BIND_ERRORS[(error as NodeJS.ErrnoException).code ?? ''] ?? String(error),
        });
      }
    }
    return statuses;
  };
}

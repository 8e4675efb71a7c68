import { useLayoutEffect, useState } from 'preact/hooks';

/** A value that components can subscribe to. */
export class Store<T> {
  value: T;
  readonly listeners = new Set<(value: T) => void>();

  constructor(value: T) {
    this.value = value;
  }

  set(value: T): void {
    this.value = value;
    for (const listener of this.listeners) listener(value);
  }
}

export function useStore<T>(store: Store<T>): T {
  const [, setValue] = useState(store.value);
  useLayoutEffect(() => {
    store.listeners.add(setValue);
    return () => void store.listeners.delete(setValue);
  }, [store]);
  return store.value;
}

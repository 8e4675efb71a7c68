// What becomes of a key of the Compose specification. `[]` in a key's path stands for a list's items, and `*` for any name.

export interface Example {
  /** The paths that it accounts for, separated by spaces. */
  readonly keys: string;
  /** YAML that has all those keys. */
  readonly yaml: string;
  /** More top-level YAML that the project needs. */
  readonly beside?: string;
}

/** Parts of the outcome of the service `web`. */
export interface Expected {
  /** The engine's create request, and its HostConfig. */
  readonly config?: object;
  readonly host?: object;
  /** For what the cluster does itself. */
  readonly spec?: object;
  readonly buildFlags?: readonly string[];
  /** The volumes, as the cluster identifies them. */
  readonly volumes?: readonly object[];
  readonly values?: readonly object[];
  /** For what a command reads from the loaded service. */
  readonly service?: object;
  readonly services?: readonly string[];
}

export type Account = Example &
  (
    | { readonly kind: 'as under Docker'; readonly expected: Expected }
    | { readonly kind: 'without effect, as under Docker on Linux' }
    | { readonly kind: 'refused'; readonly message: string }
    | { readonly kind: 'a listed difference'; readonly manual: string; readonly expected?: Expected }
  );

export const asDocker = (keys: string, yaml: string, expected: Expected): Account => ({
  kind: 'as under Docker',
  keys,
  yaml,
  expected,
});

export const noEffect = (keys: string, yaml: string): Account => ({
  kind: 'without effect, as under Docker on Linux',
  keys,
  yaml,
});

export const refused = (keys: string, yaml: string, message: string): Account => ({
  kind: 'refused',
  keys,
  yaml,
  message,
});

/** `manual`: words of its row in "Differences from Docker". Without `expected`, the key has no effect. */
export const differs = (keys: string, yaml: string, manual: string, expected?: Expected): Account => ({
  kind: 'a listed difference',
  keys,
  yaml,
  manual,
  ...(expected && { expected }),
});

/** A key with one value, which becomes a field of the engine's HostConfig. */
export const hostField = (key: string, value: string, host: object): Account =>
  asDocker(key, `${key}: ${value}`, { host });

export const configField = (key: string, value: string, config: object): Account =>
  asDocker(key, `${key}: ${value}`, { config });

/** `under('a', 'b c')` is `a.b a.c`. */
export const under = (parent: string, keys: string): string =>
  keys
    .split(/\s+/)
    .map((key) => `${parent}.${key}`)
    .join(' ');

export const beside = (yaml: string, ...accounts: readonly Account[]): Account[] =>
  accounts.map((account) => ({ ...account, beside: yaml }));

import type { FieldIssue } from '#model/errors.ts';

// Docker Compose checks a value only after merging, so `extends` or an override file can supply what an earlier value lacks.

interface InvalidKey {
  readonly issues: readonly FieldIssue[];
  /** It has no value, as when all of its items are commented out. */
  readonly isEmpty: boolean;
}

/** Follows the keys whose values could not be read through the merges of a project. */
export class InvalidKeys {
  readonly #byMap = new WeakMap<object, Map<string, InvalidKey>>();
  readonly #replaced = new Set<FieldIssue>();

  add(map: object, key: string, invalid: InvalidKey): void {
    this.#byMap.set(map, (this.#byMap.get(map) ?? new Map<string, InvalidKey>()).set(key, invalid));
  }

  /** An own value replaces an invalid inherited one, and an inherited value fills an empty key. */
  merge(merged: object, inherited: object, own: object, isReset: (key: string) => boolean): void {
    const follow = (source: object, isReplaced: (key: string, invalid: InvalidKey) => boolean): void => {
      for (const [key, invalid] of this.#byMap.get(source) ?? [])
        if (isReplaced(key, invalid)) for (const issue of invalid.issues) this.#replaced.add(issue);
        else this.add(merged, key, invalid);
    };
    follow(inherited, (key) => Object.hasOwn(own, key) || isReset(key));
    follow(own, (key, { isEmpty }) => isEmpty && Object.hasOwn(inherited, key));
  }

  /** Returns the errors that no longer apply to `model`. One that only some users of a base service replace still applies. */
  resolvedIn(model: object): Set<FieldIssue> {
    const resolved = new Set(this.#replaced);
    const visit = (value: unknown): void => {
      if (typeof value !== 'object' || value === null) return;
      for (const { issues } of this.#byMap.get(value)?.values() ?? [])
        for (const issue of issues) resolved.delete(issue);
      for (const item of Object.values(value)) visit(item);
    };
    if (resolved.size > 0) visit(model);
    return resolved;
  }
}

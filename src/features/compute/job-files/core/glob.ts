import { matchesName } from '#model/name-patterns.ts';

// Matches paths against globs one name at a time, so that a walk enters only directories that can hold a match.

/** `*`, a class such as `[a-z]` or `[!0-9]`, or one character. */
const TOKEN = /\[!?[^\]]+\]|./gsu;

/** What is left of a glob after the names of a path. The path matches if `segment` is undefined. */
export interface GlobState {
  /** The index of the glob. */
  readonly glob: number;
  readonly segment?: { readonly text: string; readonly tokens: readonly string[]; readonly next: GlobState };
}

/** Adds the states in which `**` stands for no directory. */
function expanded(states: readonly GlobState[]): GlobState[] {
  const all = new Set(states);
  for (const { segment } of all) if (segment?.text === '**') all.add(segment.next);
  return [...all];
}

export const startGlobs = (globs: readonly string[]): GlobState[] =>
  expanded(
    globs.map((pattern, glob) =>
      pattern
        .split('/')
        .filter((text) => text !== '' && text !== '.')
        .reduceRight<GlobState>((next, text) => ({ glob, segment: { text, tokens: text.match(TOKEN) ?? [], next } }), {
          glob,
        }),
    ),
  );

/** With `needsLiteral`, no wildcard matches the name. */
export const advanceGlobs = (states: readonly GlobState[], name: string, needsLiteral = false): GlobState[] =>
  expanded(
    states.flatMap((state) => {
      const { segment } = state;
      if (segment === undefined) return [];
      if (segment.text === name) return segment.next;
      const isHidden = name.startsWith('.') && segment.tokens[0] !== '.';
      if (needsLiteral || isHidden || !matchesName(segment.tokens, name)) return [];
      return segment.text === '**' ? state : segment.next;
    }),
  );

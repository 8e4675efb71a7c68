const reported = new Set<string>();

/**
 * Returns `target` as `T` after checking the private members of `library` that we patch or read. `members` maps dotted paths to
 * their `typeof`. A missing one throws, and is also printed once, because libp2p swallows errors while it sets up a connection.
 */
export function requireInternals<T>(
  library: string,
  target: unknown,
  members: Readonly<Record<string, 'function' | 'number' | 'string'>>,
): T {
  for (const [path, type] of Object.entries(members)) {
    const member = path
      .split('.')
      .reduce((value, key) => (value as Record<string, unknown> | undefined)?.[key], target);
    if (typeof member === type) continue;
    const message = `unsupported version of ${library}: ${path} is not a ${type}; rebuild task-org after npm ci`;
    if (!reported.has(message)) process.emitWarning(message);
    reported.add(message);
    throw new Error(message);
  }
  return target as T;
}

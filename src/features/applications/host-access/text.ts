interface User {
  readonly stack?: string | undefined;
  readonly task?: string | undefined;
  readonly isForPeer?: boolean;
}

/** Whom an entry of an allow-list is for. */
export function describeUser({ stack, task, isForPeer }: User): string {
  if (stack !== undefined) return `stack ${stack}`;
  if (task !== undefined) return `task ${task}`;
  return isForPeer ? 'the peer only' : 'every task';
}

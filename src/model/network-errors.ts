const SENTENCES: Readonly<Record<string, string>> = {
  EAI_AGAIN: 'the DNS server does not answer',
  EAI_FAIL: 'the DNS server has failed',
  ENOTFOUND: 'the DNS server does not know the name',
  ECONNREFUSED: 'nothing listens on that port',
  ECONNRESET: 'the other side has closed the connection',
  EHOSTUNREACH: 'the host is off or cannot be reached',
  EHOSTDOWN: 'the host is off or cannot be reached',
  ENETUNREACH: 'this machine has no route to that network',
  ETIMEDOUT: 'the host does not answer',
};

interface NetworkError {
  readonly code?: unknown;
  readonly hostname?: string;
  readonly address?: string;
  readonly port?: number;
}

/** A clause for a failed lookup or connection, followed by its code and its target. Undefined for any other error. */
export function describeNetworkError({ code, hostname, address, port }: NetworkError): string | undefined {
  if (typeof code !== 'string' || !Object.hasOwn(SENTENCES, code)) return undefined;
  const target = hostname ?? (address && port ? `${address}:${port}` : address);
  return `${SENTENCES[code]} (${code}${target ? ` ${target}` : ''})`;
}

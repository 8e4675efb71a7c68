/**
 * Constant message plus fields. error = broken, warn = may break, info = state change, debug = protocol. No secrets.
 * Users filter by field names, so those stay as released: a replica id is logged as `copyId`.
 */
export interface Log {
  error(fields: Readonly<Record<string, unknown>>, message: string): void;
  warn(fields: Readonly<Record<string, unknown>>, message: string): void;
  info(fields: Readonly<Record<string, unknown>>, message: string): void;
  debug(fields: Readonly<Record<string, unknown>>, message: string): void;
}

export const SILENT_LOG: Log = { error: () => {}, warn: () => {}, info: () => {}, debug: () => {} };

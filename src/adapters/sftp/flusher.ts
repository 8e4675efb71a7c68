import { posix } from 'node:path';
import { promisify } from 'node:util';
import type { SFTPWrapper } from 'ssh2';
import type { SftpLocation, StoreCredentials } from '#model/store-location.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { canFlush, connectSftp, isHandshakeFailure, isLoginRefusal, SFTP_STATUS } from './connect.ts';

/** Makes an SFTP server write files to its disk, over a connection of its own that is opened on demand. */
export class SftpFlusher {
  readonly #location: SftpLocation;
  readonly #credentials: StoreCredentials;
  readonly #timeoutMs: number;
  #connection: { readonly session: Promise<SFTPWrapper>; readonly end: AbortController } | undefined;
  #isUnable = false;

  constructor(location: SftpLocation, credentials: StoreCredentials, timeoutMs: number) {
    this.#location = location;
    this.#credentials = credentials;
    this.#timeoutMs = timeoutMs;
  }

  /** Flushes a file below the location, and the directories that lead to it. False if this server or login cannot flush. */
  async flush(name: string): Promise<boolean> {
    if (this.#isUnable) return false;
    const deadline = AbortSignal.timeout(this.#timeoutMs);
    try {
      this.#isUnable = !(await unlessAborted(this.#flush(name), deadline));
    } catch (error) {
      this.close();
      if (!isLasting(error)) throw deadline.aborted ? new Error('timeout: the server did not flush the file') : error;
      this.#isUnable = true;
    }
    return !this.#isUnable;
  }

  close(): void {
    this.#connection?.end.abort();
    this.#connection = undefined;
  }

  async #flush(name: string): Promise<boolean> {
    const sftp = await this.#session();
    if (!canFlush(sftp)) return false;
    const pathOf = (below: string): string => posix.join(this.#location.path, below);
    const names = name.split('/');
    // OpenSSH on Unix opens a directory like a file. Other servers refuse that.
    const directories = names.map((_, depth) =>
      flushPath(sftp, pathOf(names.slice(0, depth).join('/')), 'r').catch(() => {}),
    );
    await Promise.all([flushPath(sftp, pathOf(name), 'r+'), ...directories]);
    return true;
  }

  #session(): Promise<SFTPWrapper> {
    if (this.#connection !== undefined) return this.#connection.session;
    const end = new AbortController();
    const onClose = (): void => {
      if (this.#connection?.end === end) this.#connection = undefined;
    };
    const options = { timeoutMs: this.#timeoutMs, signal: end.signal, onClose };
    this.#connection = { session: connectSftp(this.#location, this.#credentials, options), end };
    return this.#connection.session;
  }
}

/** Whether another attempt would fail too, although the server has accepted the file itself. */
function isLasting(error: unknown): boolean {
  const { code } = error as { readonly code?: unknown };
  const isRefused = code === SFTP_STATUS.permissionDenied || code === SFTP_STATUS.unsupported;
  return isRefused || isLoginRefusal(error) || isHandshakeFailure(error);
}

async function flushPath(sftp: SFTPWrapper, path: string, flags: 'r' | 'r+'): Promise<void> {
  const handle = await promisify<Buffer>((done) => sftp.open(path, flags, done))();
  try {
    await promisify(sftp.ext_openssh_fsync.bind(sftp))(handle);
  } finally {
    await promisify(sftp.close.bind(sftp))(handle);
  }
}

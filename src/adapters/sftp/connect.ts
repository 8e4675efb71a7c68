import { createConnection, type LookupFunction } from 'node:net';
import ssh2, { type ClientErrorExtensions, type ServerHostKeyAlgorithm, type SFTPWrapper } from 'ssh2';
import { hostKeyAlgorithms, type SftpLocation, type StoreCredentials } from '#model/store-location.ts';

/** The `code` of a failed request. */
export const SFTP_STATUS = { noSuchFile: 2, permissionDenied: 3, unsupported: 8 } as const;

interface ConnectOptions {
  /** For the login, and for a server that stops answering. */
  readonly timeoutMs: number;
  readonly lookup?: LookupFunction;
  /** Aborting it ends the connection. */
  readonly signal?: AbortSignal;
  /** Called when the connection has ended, after which the session is unusable. */
  onClose(): void;
}

const levelOf = (error: unknown): string | undefined => (error as ClientErrorExtensions).level;
export const isLoginRefusal = (error: unknown): boolean => levelOf(error) === 'client-authentication';
/** Whether the client and the server have no algorithm in common. */
export const isHandshakeFailure = (error: unknown): boolean => levelOf(error) === 'handshake';

/** Whether the server offers OpenSSH's extension for fsync. ssh2 has no public way to ask. */
export const canFlush = (sftp: SFTPWrapper): boolean =>
  (sftp as unknown as { _extensions: Record<string, string> })._extensions['fsync@openssh.com'] === '1';

/** Opens a session with a server that has one of the pinned host keys. */
export function connectSftp(
  location: SftpLocation,
  credentials: StoreCredentials,
  { timeoutMs, lookup, signal, onClose }: ConnectOptions,
): Promise<SFTPWrapper> {
  const { host, port, user: username, hostKeys } = location;
  const { privateKey, password } = credentials;
  const client = new ssh2.Client();
  return new Promise((resolve, reject) => {
    client.on('close', onClose).on('error', reject);
    client.on('close', () => reject(new Error('the connection was closed')));
    client.on('keyboard-interactive', (_name, _text, _language, prompts, answer) =>
      answer(prompts.map(() => password ?? '')),
    );
    client.on('ready', () =>
      client.setNoDelay().sftp((error, sftp) => {
        if (!error) return resolve(sftp.on('close', () => client.destroy()));
        reject(error);
        client.destroy();
      }),
    );
    const sock = createConnection({ host, port, lookup, signal });
    const settings = {
      sock,
      username,
      ...(privateKey === undefined ? { password: password ?? '', tryKeyboard: true } : { privateKey }),
      algorithms: { serverHostKey: hostKeyAlgorithms(location) as ServerHostKeyAlgorithm[] },
      hostVerifier: (key: Buffer) => hostKeys.some((known) => known.split(' ')[1] === key.toString('base64')),
      readyTimeout: timeoutMs,
      keepaliveInterval: timeoutMs / 4,
    };
    try {
      client.connect(settings);
    } catch (error) {
      // ssh2 cannot read every format of keys.
      sock.on('error', () => {}).destroy();
      reject(Object.assign(error as Error, { level: 'client-authentication' }));
    }
  });
}

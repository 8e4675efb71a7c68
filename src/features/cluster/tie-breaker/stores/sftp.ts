import { promisify } from 'node:util';
import { canFlush, connectSftp, isLoginRefusal, SFTP_STATUS } from '#adapters/sftp/connect.ts';
import type { LookupFunction } from 'node:net';
import type { SftpLocation, StoreCredentials } from '#model/store-location.ts';
import { STORE_TIMEOUT_MS } from '#model/tie-breaker.ts';
import type { Files } from './files.ts';
import { LoginRefused } from './types.ts';

// rclone, which serves off-site targets, deletes what is in the way of a rename, so it cannot break a tie.

/** `onClose` is called when the connection has ended, after which the files are unusable. */
export async function sftpFiles(
  location: SftpLocation,
  credentials: StoreCredentials,
  lookup: LookupFunction,
  onClose: () => void,
): Promise<Files> {
  const sftp = await connectSftp(location, credentials, { lookup, onClose, timeoutMs: STORE_TIMEOUT_MS }).catch(
    (error: unknown) => {
      throw isLoginRefusal(error) ? new LoginRefused(`the server refuses the login of ${location.user}`) : error;
    },
  );
  return {
    mkdir: promisify<string, void>(sftp.mkdir.bind(sftp)),
    rename: promisify(sftp.rename.bind(sftp)),
    unlink: promisify(sftp.unlink.bind(sftp)),
    rmdir: promisify(sftp.rmdir.bind(sftp)),
    isMissing: (error) => (error as { code?: unknown }).code === SFTP_STATUS.noSuchFile,
    open: async (path, flags) => {
      const handle = await promisify<Buffer>((done) => sftp.open(path, flags, done))();
      return {
        read: async (...range) => ({ bytesRead: await promisify(sftp.read.bind(sftp))(handle, ...range) }),
        write: (...range) => promisify(sftp.write.bind(sftp))(handle, ...range),
        close: () => promisify(sftp.close.bind(sftp))(handle),
        sync: async () => {
          if (canFlush(sftp)) await promisify(sftp.ext_openssh_fsync.bind(sftp))(handle);
        },
      };
    },
  };
}

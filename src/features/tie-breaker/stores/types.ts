import type { StoreConnection } from '../../../model/store-location.ts';
import type { StoreRequest } from '../../../model/tie-breaker.ts';

/** No more than this is read of a record. */
export const RECORD_BYTES = 1024;

/** Small named texts in one folder of a share, an SFTP server or a bucket. Every method throws if the store fails. */
export interface RecordStore {
  /** Only set-up makes the folder, so that nothing is ever written to the mount point of a missing share. */
  makeFolder(): Promise<void>;
  /** Atomic. It returns false if the name exists. */
  create(name: string, text: string): Promise<boolean>;
  read(name: string): Promise<string | null>;
  /** A missing record is no error. */
  remove(name: string): Promise<void>;
}

export interface StoreAccess extends StoreConnection {
  /** The folder below the location. */
  readonly folder: string;
  /** It authenticates the records. */
  readonly key: string;
}

/** `locate` is answered with the server's addresses, separated by spaces, or with null for a local disk. */
export type HelperRequest = StoreRequest | { readonly op: 'make-folder' } | { readonly op: 'locate' };
export type StoreCall = { readonly access: StoreAccess; readonly request: HelperRequest };

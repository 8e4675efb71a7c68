import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import type { ByteRange, ObjectStore, StoredObject } from '#ports/object-store.ts';

/** Small requests in flight. */
export const REQUESTS_AT_ONCE = 8;

export const HEADER = 'export.json';

/** An object store bound to a signal. */
export interface Objects {
  readonly label: string;
  list(directory: string): Promise<readonly StoredObject[]>;
  /** Undefined if the object is missing. */
  read(name: string, range?: ByteRange): Promise<Uint8Array | undefined>;
  write(name: string, parts: readonly Uint8Array[]): Promise<void>;
  remove(name: string): Promise<void>;
  /** Throws not_found if the header is no longer the one that was read first. */
  checkStillThere(): Promise<void>;
}

/**
 * An unmounted disk or a removed directory looks like an empty location, and would accept writes. So once the header has been read,
 * it is read again before each write, and before a listing or a missing object is believed.
 */
export function objectsOf(store: ObjectStore, signal: AbortSignal): Objects {
  let header: Uint8Array | undefined;
  const read = (name: string, range?: ByteRange) => store.read(name, signal, range).catch(ignoreNotFound);

  async function readHeader(): Promise<Uint8Array | undefined> {
    let bytes = await read(HEADER);
    // Wrong bytes may be the fault of the connection.
    if (bytes && parseJson(new TextDecoder().decode(bytes)) === undefined) bytes = await read(HEADER);
    header ??= bytes;
    if (header === undefined || (bytes !== undefined && Buffer.compare(bytes, header) === 0)) return bytes;
    const found = bytes === undefined ? `has no ${HEADER} any more` : `now has another ${HEADER}`;
    throw new TaskOrgError('not_found', `${store.label} vanished while it was in use: it ${found}`, {
      hint: 'mount its disk or bring the location back, then run the same command again',
    });
  }
  const checkStillThere = async (): Promise<void> => void (header && (await readHeader()));

  return {
    label: store.label,
    checkStillThere,
    list: async (directory) => {
      const listed = await store.list(directory, signal);
      await checkStillThere();
      return listed;
    },
    read: async (name, range) => {
      const bytes = await (name === HEADER ? readHeader() : read(name, range));
      if (bytes === undefined) await checkStillThere();
      return bytes;
    },
    write: async (name, parts) => {
      await checkStillThere();
      await store.write(name, parts, signal, header && HEADER).catch(async (error: unknown) => {
        if (name !== HEADER && hasCode(error, 'not_found', 'store_failed')) await checkStillThere();
        throw error;
      });
      if (name === HEADER) header = Buffer.concat(parts);
    },
    remove: (name) => store.remove(name, signal),
  };
}

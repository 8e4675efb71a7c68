import { Type } from 'typebox';
import { rotationMark } from '#core/state/key-rotations.ts';
import { lastFullRotation } from '#model/data-keys.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { checker, Str, Whole } from '#model/record-schemas.ts';
import { damaged, FORMAT_VERSION, laterVersion } from '../manifest.ts';
import {
  hasMark,
  includesKey,
  keyParts,
  newRecoveryKey,
  recoveryKeyId,
  replaces,
  retiredKey,
  seal,
  unseal,
} from '../recovery-key.ts';
import { readSnapshots } from './manifests.ts';
import { HEADER, type Objects } from './objects.ts';
import type { FoundKey, Header, KeyRequest } from './types.ts';

// The header holds the recovery key sealed with the cluster's data key, so that later exports have it.

const LATER_KEY_HINT = 'if the keys were rotated, give the newest key file; if that is lost, use an empty location';
const HINT = 'restore with: task-org cluster restore --from LOCATION --key-file FILE';
const NEW_KEY_HINT = 'give --key-file with the name of a new file, which gets a new key';
/** Names that do not make a location non-empty. `exporting` is the lock of `backup export`. */
const IGNORED_NAME = /^(exporting|\.DS_Store|export\.json\..*|(lost\+found|tie-breaker-[^/]+)\/.*)$/;

const checkHeader = checker(
  Type.Object({ version: Whole(1), clusterId: Str(128), keyId: Str(64), sealedKey: Str(8192) }),
);

export async function readHeader(objects: Objects): Promise<Header | undefined> {
  const path = `${objects.label}/${HEADER}`;
  const bytes = await objects.read(HEADER);
  if (bytes === undefined) return undefined;
  const value = parseJson(new TextDecoder().decode(bytes));
  if (value === undefined) throw damaged(path, 'it is not JSON');
  const checked = checkHeader(value);
  if (!checked.ok) throw damaged(path, checked.error);
  if (checked.value.version > FORMAT_VERSION) throw laterVersion(path, checked.value.version);
  return checked.value;
}

/** For `catch`, where a damaged header counts as none. */
export function ignoreDamaged(error: unknown): undefined {
  if (!hasCode(error, 'invalid_input')) throw error;
}

function writeHeader(objects: Objects, { clusterId, keyId, sealedKey }: Omit<Header, 'version'>): Promise<void> {
  const header = { version: FORMAT_VERSION, clusterId, keyId, sealedKey, hint: HINT };
  return objects.write(HEADER, [Buffer.from(`${JSON.stringify(header, null, 2)}\n`)]);
}

/** Call before changing a repository. Raises an older version, so that earlier releases refuse it from then on. */
export async function prepareToWrite(objects: Objects, key?: Uint8Array): Promise<Header> {
  const header = await readHeader(objects);
  if (header === undefined)
    throw new TaskOrgError('not_found', `${objects.label} has no ${HEADER}, so nothing was written there`, {
      hint: 'is its disk mounted? If it was emptied on purpose, set it up again',
    });
  if (key !== undefined && !includesKey(key, header.keyId)) throw otherKey(objects);
  if (header.version < FORMAT_VERSION) await writeHeader(objects, header);
  return header;
}

export const otherKey = (
  { label }: Objects,
  hint = 'give the key that was saved when it was first used',
): TaskOrgError => new TaskOrgError('refused', `${label} has another recovery key than the one given`, { hint });

const markOf = ({ clusterId, dataKeys }: KeyRequest) => rotationMark(clusterId, lastFullRotation(dataKeys));

export async function keyFor(objects: Objects, request: KeyRequest): Promise<FoundKey> {
  const { given } = request;
  // With the key given, a damaged header can be written again. It holds nothing else that could be lost.
  const header = await (given === undefined ? readHeader(objects) : readHeader(objects).catch(ignoreDamaged));
  if (header !== undefined) return await existingKey(objects, header, request);
  if (given !== undefined) await checkOpens(objects, given);
  else if ((await objects.list('')).some(({ name }) => !IGNORED_NAME.test(name)))
    throw new TaskOrgError('refused', `${objects.label} is not empty, and holds no export that can be continued`, {
      hint: `name an empty or new directory; where ${HEADER} was lost, give the recovery key once more (--key-file)`,
    });
  const key = given ?? newRecoveryKey(markOf(request));
  if (!hasMark(key, markOf(request))) throw retiredKey(objects.label, NEW_KEY_HINT);
  // Its oldest part, so that the keys that it has replaced still open the earlier snapshots.
  return withHeader(objects, request, key, recoveryKeyId(keyParts(key).at(-1) as Uint8Array));
}

function withHeader(objects: Objects, { clusterId, dataKeys }: KeyRequest, key: Uint8Array, keyId: string): FoundKey {
  const sealedKey = Buffer.from(seal(dataKeys[0] as Uint8Array, key, Buffer.from(clusterId))).toString('base64url');
  return { key, initialise: () => writeHeader(objects, { clusterId, keyId, sealedKey }) };
}

async function existingKey(objects: Objects, header: Header, request: KeyRequest): Promise<FoundKey> {
  const { clusterId, dataKeys, given, anyCluster = false } = request;
  const isOwn = header.clusterId === clusterId;
  if (!isOwn && !(anyCluster && given !== undefined))
    throw new TaskOrgError('refused', `${objects.label} holds exports of another cluster (${header.clusterId})`, {
      hint: anyCluster
        ? 'to continue them, give their recovery key (--key-file); or name an empty location'
        : 'name a directory of its own for each cluster',
    });
  const sealed = Buffer.from(header.sealedKey, 'base64url');
  const stored = dataKeys
    .map((dataKey) => unseal(dataKey, sealed, Buffer.from(clusterId)))
    .find((key) => key !== undefined && includesKey(key, header.keyId));
  const mark = markOf(request);
  if (anyCluster && given !== undefined) {
    if (!includesKey(given, header.keyId)) throw otherKey(objects);
    if (!hasMark(given, mark))
      throw retiredKey(objects.label, 'give the key that rotate-keys wrote last, or use an empty location');
    await checkOpens(objects, given);
    // An off-site target's header is never replaced, because that write could be cut short.
    return { key: given, initialise: undefined };
  }
  const key = given ?? stored;
  if (key === undefined) throw damaged(`${objects.label}/${HEADER}`, 'its recovery key cannot be unsealed');
  const fits = includesKey(key, stored === undefined ? header.keyId : recoveryKeyId(stored));
  if (fits && hasMark(key, mark))
    return stored && replaces(key, [stored])
      ? withHeader(objects, request, key, header.keyId)
      : { key, initialise: undefined };
  if (!fits && (stored === undefined || hasMark(stored, mark)))
    throw otherKey(objects, 'later exports need none: leave --key-file out');
  if (given === undefined && request.mayReplace)
    return withHeader(objects, request, newRecoveryKey(mark, [key]), header.keyId);
  throw retiredKey(objects.label, `${NEW_KEY_HINT} that opens the earlier exports too`);
}

/** Only the manifests can tell that a key has been replaced, or is wrong where there is no header. */
async function checkOpens(objects: Objects, key: Uint8Array): Promise<void> {
  const [newest] = (await readSnapshots(objects, 1)).sound;
  try {
    newest?.open(key);
  } catch (error) {
    throw hasCode(error, 'refused') ? otherKey(objects, LATER_KEY_HINT) : error;
  }
}

import { createRequire } from 'node:module';
import { constants } from 'node:os';
import { getSystemErrorName } from 'node:util';
import { FuseChannel } from '#adapters/host/fuse-channel.ts';
import { needsReply, OP, parseRequest, reply, threadOf } from '#adapters/host/fuse-messages.ts';
import { packError, unpackError } from '#adapters/worker/messages.ts';
import { PendingRequests } from '#driver/pending-requests.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { free } from '#storage/chunks/free.ts';
import { type FetchChunks, SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { type Answer, openFileSystem } from './file-system.ts';
import { FETCH_TIMEOUT_MS, type FromServer, type MountRequest, type ToServer } from './messages.ts';

// The program that serves one mounted snapshot. It is not a thread of the agent, because a thread that waits for a FUSE reply
// cannot be killed: a killed agent would keep the device open and wait for itself. When this process ends, every wait ends.

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
const libc = koffi.load(null);
const mount = libc.func('int mount(str, str, str, unsigned long, str)');
const prctl = libc.func('int prctl(int, ...)');
const MS_RDONLY_NOSUID_NODEV = 1 | 2 | 4;
const PR_SET_PDEATHSIG = 1;
const OPTIONS = 'rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions';

const MAX_FETCHES = 4;
/** An agent that has not answered by then hangs, perhaps on this mount. */
const AGENT_TIMEOUT_MS = FETCH_TIMEOUT_MS + 15_000;
/** The agent cannot supply chunks during a synchronous call of its own, so such a call fails after this time. */
const SYNCHRONOUS_CALL_MS = 1000;

const pending = new PendingRequests<readonly Uint8Array[]>();
const queues = Array.from({ length: MAX_FETCHES }, () => serialQueue());
const agentPid = process.ppid;
const send = (message: FromServer): void => void process.send?.(message, () => {});
const timeout = { ms: AGENT_TIMEOUT_MS, error: (): never => process.exit(1) };

const fetchChunks: FetchChunks = (ids) => {
  const id = pending.nextId();
  const inTurn = queues[id % MAX_FETCHES] as (typeof queues)[number];
  return inTurn(() => pending.request(() => send({ type: 'fetch', id, ids }), { id, timeout }));
};

let hasReportedError = false;

function failRead(error: unknown): Answer {
  if (!hasReportedError) send({ type: 'read-error', message: toTaskOrgError(error).message });
  hasReportedError = true;
  return constants.errno.EIO;
}

async function serve({ root, dataKeys, part, dir }: MountRequest): Promise<void> {
  const answer = await openFileSystem(new SnapshotReader(root, dataKeys, fetchChunks), part);
  const channel: FuseChannel = new FuseChannel({
    mount: (fd) => {
      if (mount('task-org', dir, 'fuse.task-org-backup', MS_RDONLY_NOSUID_NODEV, `fd=${fd},${OPTIONS}`) < 0)
        throw new Error(`cannot mount a backup at ${dir} (${getSystemErrorName(-koffi.errno())})`);
    },
    onRequest: (message) => {
      const request = parseRequest(Buffer.from(message));
      // An interrupted request is finished, since programs do not expect EINTR from a disk.
      if (!needsReply(request) || request.opcode === OP.interrupt) return;
      const { unique } = request;
      const finish = (result: Answer): void => {
        clearTimeout(deadlock);
        const encoded = typeof result === 'number' ? reply(unique, result) : reply(unique, 0, ...result);
        channel.send(encoded);
        free(encoded);
      };
      const isSynchronous = threadOf(message) === agentPid;
      const deadlock = isSynchronous ? setTimeout(finish, SYNCHRONOUS_CALL_MS, constants.errno.EDEADLK) : undefined;
      void answer(request).catch(failRead).then(finish);
    },
    onEnd: () => process.exit(0),
  });
}

// A killed agent does not disconnect while one of its threads waits for this mount. The signal comes when its main thread ends.
prctl(PR_SET_PDEATHSIG, 'long', constants.signals.SIGKILL);
process.on('disconnect', () => process.exit(0));
process.on('message', (message: ToServer) => {
  if ('error' in message) pending.reject(message.id, unpackError(message.error));
  else if ('chunks' in message) pending.resolve(message.id, message.chunks);
  else
    serve(message).then(
      () => send({ type: 'mounted' }),
      (error: unknown) => send({ type: 'not-mounted', error: packError(toTaskOrgError(error)) }),
    );
});

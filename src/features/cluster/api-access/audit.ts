import { randomBytes } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import type { FastifyReply, FastifyRequest } from 'fastify';
import { setNewest } from '#model/set-newest.ts';
import { nodeName } from '#services/api/views.ts';
import type { FeatureContext } from '#features/context.ts';
import { clientAddress } from './client-address.ts';
import { appendAudit } from './core.ts';
import type { Principal } from './credentials.ts';
import { ACCESS_LIMITS, type AuditEntry, SOCKET_ADDRESS } from './model.ts';

const RETRY_MS = 2000;

const RESTORE_FILES = '/v1/volumes/:volume/restore-files';
/** The page sends many dry runs to these, which would push the real changes out of the log. */
const PREVIEWED = [
  '/v1/stacks/:name/files',
  '/v1/stacks/:name/updates/tasks',
  '/v1/stacks/:name/history/restore',
  RESTORE_FILES,
];
/** The page reads thousands of these for its thumbnails. The peer's own log still names each. */
const PICTURE = '/v1/volumes/:volume/picture';
const PICTURE_MINUTES = 10;

/** What the request's body adds to its URL. Undefined for a preview. The body may be invalid. */
function subjectOf({ routeOptions: { url = '' }, body }: FastifyRequest): string | undefined {
  const {
    name,
    path,
    backup,
    backups,
    also,
    dryRun,
    delete: deletes,
    wholeDatabases,
  } = (body ?? {}) as Record<string, unknown>;
  if (dryRun === true && PREVIEWED.includes(url)) return undefined;
  if (url === PICTURE) return `and further pictures for ${PICTURE_MINUTES} minutes`;
  const count = Array.isArray(also) && also.length > 0 && `${also.length + 1} paths, the first`;
  const words =
    url === RESTORE_FILES
      ? [count, path, deletes === true && '--delete', wholeDatabases === true && '--whole-database', 'from', backup]
      : [name, ...(Array.isArray(backups) ? backups : [])];
  return words.filter((word) => typeof word === 'string').join(' ');
}

/** Logs each change made through the API, and replicates the entries in batches whenever there is a quorum. */
export class AuditLog {
  readonly #ctx: FeatureContext;
  readonly #queue: AuditEntry[] = [];
  /** When a reader's pictures of a volume were last recorded. */
  readonly #pictureReads = new Map<string, number>();
  #stopped = false;

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
  }

  track(request: FastifyRequest, reply: FastifyReply, { name: user, role }: Principal, isLocal = false): void {
    const { driver, clock, log } = this.#ctx;
    const { method, url } = request;
    const address = isLocal ? SOCKET_ADDRESS : clientAddress(request);
    const start = { at: clock.wall(), user, role, address, method, path: url.slice(0, 256) };
    log.info(start, 'API change requested');
    reply.raw.once('close', () => {
      const subject = subjectOf(request);
      if (subject === undefined) return;
      if (this.#queue.length >= ACCESS_LIMITS.auditEntries) return log.warn(start, 'audit queue is full');
      const status = reply.raw.headersSent ? reply.raw.statusCode : 0;
      if (request.routeOptions.url === PICTURE) {
        // With the status in the key, a failed read never stands for successful ones.
        const key = JSON.stringify([user, address, request.params, status]);
        if (Math.abs(start.at - (this.#pictureReads.get(key) ?? 0)) < PICTURE_MINUTES * 60_000) return;
        setNewest(this.#pictureReads, key, start.at, ACCESS_LIMITS.auditEntries);
      }
      this.#queue.push({
        ...start,
        id: randomBytes(8).toString('hex'),
        node: nodeName(driver.peer, driver.peer.self),
        subject: subject.slice(0, 128).toWellFormed(),
        status,
      });
      if (this.#queue.length === 1) void this.#flush();
    });
  }

  stop(): void {
    this.#stopped = true;
  }

  async #flush(): Promise<void> {
    const { driver, clock } = this.#ctx;
    while (this.#queue.length > 0 && !this.#stopped) {
      const entries = this.#queue.slice(0, ACCESS_LIMITS.auditBatch);
      const command = appendAudit.create({ by: driver.peer.self, at: clock.wall() }, { entries });
      // A proposal is rejected when the peer stops, as it does right after `node leave`.
      const done = await driver.propose(command).catch(() => undefined);
      if (done?.ok) this.#queue.splice(0, entries.length);
      else await delay(RETRY_MS, undefined, { ref: false });
    }
  }
}

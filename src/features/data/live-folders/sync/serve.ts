import { setTimeout as delay } from 'node:timers/promises';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ByteStream } from '#ports/transport.ts';
import type { FeatureContext } from '#features/context.ts';
import { openSource, type Source, type SourceDeps } from '../service/source.ts';
import { toLatin1 } from './entries.ts';
import {
  callsOver,
  expectValid,
  OpenRequest,
  OperateRequest,
  type SessionMethods,
  type VolumeMethods,
} from './peer-calls.ts';
import { OPERATIONS, type Operation } from './protocol.ts';
import type { ProcessUser, SyncProcess } from './sync-process.ts';

// Serves the volumes of this machine to the synchronizers of one machine, which may be this one.

const WATCH_MS = 1000;
const HELD_POLL_MS = 10;
const MAX_SESSIONS = 4096;
const READING: readonly Operation[] = ['scan', 'digest', 'read'];

interface Session {
  readonly treeId: number;
  readonly closing: AbortController;
  source?: Source;
}

export async function serveVolumes(
  ctx: FeatureContext,
  sources: SourceDeps,
  syncProcess: SyncProcess,
  stream: ByteStream,
  signal: AbortSignal,
): Promise<void> {
  const sessions = new Map<number, Session>();
  const user: ProcessUser = {
    onExit: () => stream.abort(new TaskOrgError('unreachable', 'the sync process has ended')),
    onTreeChanged: (treeId) => {
      for (const [id, session] of sessions) if (session.treeId === treeId) calls.notify('changed', id);
    },
  };
  const child = syncProcess.attach(user);

  function close(id: number): void {
    const session = sessions.get(id);
    if (session === undefined) return;
    sessions.delete(id);
    // The volume stays until the operation that is under way has ended.
    const release = (): void => session.closing.abort();
    child.call('closeTree', session.treeId).then(release, release);
  }

  /** Holds requests and answers back while the replica is paused for a backup, or fenced. */
  async function untilActive(id: number): Promise<Source> {
    for (;;) {
      const source = sessions.get(id)?.source;
      if (source === undefined || source.hasEnded())
        throw new TaskOrgError('unreachable', 'its service has started or stopped');
      if (!source.isHeld()) return source;
      await delay(HELD_POLL_MS);
    }
  }

  const methods: VolumeMethods = {
    open: async (body) => {
      const { id, source: request } = expectValid(OpenRequest, body);
      if (sessions.has(id) || sessions.size >= MAX_SESSIONS)
        throw new TaskOrgError('refused', 'too many folders are open');
      const session: Session = { treeId: syncProcess.newTreeId(), closing: new AbortController() };
      sessions.set(id, session);
      try {
        session.source = await openSource(ctx, sources, request, AbortSignal.any([signal, session.closing.signal]));
        const { volume, names, isReadOnly = false } = session.source.config;
        await untilActive(id);
        await child.call('openTree', { id: session.treeId, root: { anchor: volume, names: names.map(toLatin1) } });
        return { isRunning: session.source.isRunning, isReadOnly };
      } catch (error) {
        close(id);
        throw error;
      }
    },
    operate: async (body) => {
      const { id, operation, request } = expectValid(OperateRequest, body);
      expectValid(OPERATIONS[operation].request, request);
      const { config, allowChange } = await untilActive(id);
      const isChange = !READING.includes(operation);
      if (isChange && config.isReadOnly) throw new TaskOrgError('refused', 'its volume is read-only');
      // A refusal is about the volume and not about this file, so the whole pass is tried again.
      const permit = (): Promise<void> | undefined =>
        allowChange?.().catch((cause: unknown) => {
          throw new TaskOrgError('unreachable', toTaskOrgError(cause).message, { cause });
        });
      if (isChange) await permit();
      const answer = await child.call('operate', { id: sessions.get(id)?.treeId ?? 0, operation, request });
      if (isChange) await permit();
      await untilActive(id);
      return answer;
    },
    close,
  };
  const { calls, ended } = callsOver<SessionMethods>(stream, methods);
  const watch = setInterval(() => {
    for (const [id, { source }] of sessions) {
      if (!source?.hasEnded()) continue;
      close(id);
      calls.notify('ended', id);
    }
  }, WATCH_MS);
  await ended;
  clearInterval(watch);
  for (const id of sessions.keys()) close(id);
  syncProcess.detach(user);
}

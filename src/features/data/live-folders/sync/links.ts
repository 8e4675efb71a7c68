import type { Static } from 'typebox';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { Transport } from '#ports/transport.ts';
import type { ServeRequest } from '../model.ts';
import { METHOD_SYNC } from './model.ts';
import { callsOver, expectValid, Opened, type SessionMethods, type VolumeMethods } from './peer-calls.ts';
import { type Envelope, OPERATIONS } from './protocol.ts';

/** An open volume. */
export interface Session extends Static<typeof Opened> {
  readonly id: number;
  readonly node: NodeId;
  operate(envelope: Envelope): Promise<unknown>;
  close(): void;
}

export interface SessionEvents {
  onChange(): void;
  /** Not called after `close`. */
  onEnd(): void;
}

interface Link {
  readonly sessions: Map<number, SessionEvents>;
  readonly closing: AbortController;
  readonly calls: Promise<ReturnType<typeof callsOver<VolumeMethods>>['calls']>;
}

/** This machine's streams to the machines that have the volumes of its synchronized folders. A stream ends with its last session. */
export class Links {
  readonly #openStream: Transport['openStream'];
  readonly #links = new Map<NodeId, Link>();
  #lastId = 0;

  constructor(openStream: Transport['openStream']) {
    this.#openStream = openStream;
  }

  async open(node: NodeId, source: ServeRequest, events: SessionEvents): Promise<Session> {
    const link = this.#links.getOrInsertComputed(node, () => this.#connect(node));
    const id = ++this.#lastId;
    link.sessions.set(id, events);
    const close = (): void => {
      link.sessions.delete(id);
      if (link.sessions.size === 0) this.#end(node, link, 'the connection has ended');
      else link.calls.then((calls) => calls.notify('close', id)).catch(() => {});
    };
    try {
      const calls = await link.calls;
      const opened = expectValid(Opened, await calls.call('open', { id, source }));
      const operate = async ({ operation, request }: Envelope): Promise<unknown> =>
        expectValid(OPERATIONS[operation].answer, await calls.call('operate', { id, operation, request }));
      return { ...opened, id, node, operate, close };
    } catch (error) {
      close();
      throw error;
    }
  }

  /** Ends the streams to the machines that are not `isAlive`, so that no call waits for them. */
  endUnless(isAlive: (node: NodeId) => boolean): void {
    for (const [node, link] of this.#links)
      if (!isAlive(node)) this.#end(node, link, 'the machine of its volume does not answer');
  }

  #end(node: NodeId, link: Link, reason: string): void {
    if (this.#links.get(node) === link) this.#links.delete(node);
    link.closing.abort(new TaskOrgError('unreachable', reason));
    const sessions = [...link.sessions.values()];
    link.sessions.clear();
    for (const events of sessions) events.onEnd();
  }

  #connect(node: NodeId): Link {
    const sessions = new Map<number, SessionEvents>();
    const closing = new AbortController();
    const { signal } = closing;
    const methods: SessionMethods = {
      changed: (id) => sessions.get(id)?.onChange(),
      ended: (id) => sessions.get(id)?.onEnd(),
    };
    const connect = async (): Link['calls'] => {
      const stream = await this.#openStream(node, METHOD_SYNC, new Uint8Array(0), signal);
      const { calls, ended } = callsOver<VolumeMethods>(stream, methods);
      const abort = (): void => {
        calls.close(toTaskOrgError(signal.reason).message);
        stream.abort(toTaskOrgError(signal.reason));
      };
      if (signal.aborted) abort();
      signal.addEventListener('abort', abort);
      void ended.then(() => this.#end(node, link, 'the connection has ended'));
      return calls;
    };
    const link: Link = { sessions, closing, calls: connect() };
    return link;
  }
}

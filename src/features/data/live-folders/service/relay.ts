import { once } from 'node:events';
import { connect } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { setTimeout as delay } from 'node:timers/promises';
import { encodeCbor } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { frame, splitFrames } from '#model/framing.ts';
import type { NodeId } from '#model/ids.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import { isDeletion, MAX_MESSAGE_BYTES } from '../fuse/protocol.ts';
import { FILES, type Folder, METHOD_SERVE } from '../model.ts';
import { locateSource } from './source.ts';

const RETRY_MS = 500;

export interface RelayDeps {
  readonly ctx: FeatureContext;
  readonly api: ApiContext;
  /** Mounts the folder if need be, or rejects. */
  expectMounted(): Promise<void>;
  /** Throws if the folder may not be connected. */
  expectAllowed(): void;
  beforeDeletion(node: NodeId): Promise<void>;
}

/** Keeps one mount connected to the machine that has its files. */
export class Relay {
  /** Why the folder is not connected. The value is undefined while the folder is connected. */
  problem: string | undefined = 'connecting';
  readonly #folder: Folder;
  readonly #deps: RelayDeps;
  readonly #stopping = new AbortController();

  constructor(folder: Folder, deps: RelayDeps) {
    this.#folder = folder;
    this.#deps = deps;
    void this.#run();
  }

  stop(): void {
    this.#stopping.abort();
  }

  async #run(): Promise<void> {
    const { signal } = this.#stopping;
    while (!signal.aborted) {
      const problem = await this.#relay().then(
        () => 'the connection has ended',
        (error: unknown) => toTaskOrgError(error).message,
      );
      if (problem !== this.problem && !signal.aborted)
        this.#deps.ctx.log.info({ directory: this.#folder.directory, problem }, 'live folder is not connected');
      this.problem = problem;
      await delay(RETRY_MS, undefined, { ref: false });
    }
  }

  #locate(): ReturnType<typeof locateSource> {
    this.#deps.expectAllowed();
    return locateSource(this.#deps.api, this.#folder);
  }

  /** Connects the mount to the task's machine, until either end fails or the task moves. */
  async #relay(): Promise<void> {
    const { directory, task } = this.#folder;
    await this.#deps.expectMounted();
    const { node, replicaId } = this.#locate();
    const ending = new AbortController();
    const signal = AbortSignal.any([this.#stopping.signal, ending.signal]);
    const watch = setInterval(() => {
      try {
        if (this.#locate().node !== node) throw new TaskOrgError('aborted', `${task} has moved`);
      } catch (error) {
        ending.abort(error);
      }
    }, RETRY_MS);
    try {
      const stream = await this.#deps.api.openStream(
        node,
        METHOD_SERVE,
        encodeCbor({ ...this.#folder, replicaId }),
        signal,
      );
      signal.addEventListener('abort', () => stream.abort(toTaskOrgError(signal.reason)));
      signal.throwIfAborted();
      const replies = stream.source[Symbol.asyncIterator]();
      const greeting = await replies.next();
      if (greeting.done) return;
      const socket = connect({ path: join(this.#deps.ctx.dataDir, FILES.data), signal });
      await once(socket, 'connect');
      socket.write(frame(Buffer.from(directory)));
      socket.write(greeting.value);
      await Promise.race([
        pipeline({ [Symbol.asyncIterator]: () => replies }, socket),
        pipeline(socket, async (requests) => {
          for await (const { body } of splitFrames(requests, { prefixBytes: 0, maxBodyBytes: MAX_MESSAGE_BYTES })) {
            this.problem = undefined;
            if (isDeletion(body)) await this.#deps.beforeDeletion(node);
            await stream.write(frame(body));
          }
        }),
      ]);
    } finally {
      clearInterval(watch);
      ending.abort();
    }
  }
}

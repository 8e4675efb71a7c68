import { readFileSync, writeFileSync } from 'node:fs';
import type { Socket } from 'node:net';
import { constants as os } from 'node:os';
import { FuseChannel } from '#adapters/host/fuse-channel.ts';
import { threadOf } from '#adapters/host/fuse-messages.ts';
import { LIVE_FOLDER_TYPE, readMounts } from '#adapters/host/mounts.ts';
import { CONNECT_MS, type Folder } from '../model.ts';
import { announceDeletion, connectToServer } from './connect.ts';
import { mountLocked, pageBytes } from './mount-point.ts';
import * as fuse from './protocol.ts';
import { type Outgoing, Translator } from './translator.ts';

const { OP } = fuse;
const { EDEADLK, EINTR, EIO, ENOTCONN } = os.errno;
/** A connection is closed once requests have waited this long without any reply. */
const STALL_MS = 60_000;
/** A connection without open files is closed after this time without requests. */
const IDLE_MS = 5000;
/** How long the root's attributes and `statfs` wait for a connection. */
const FALLBACK_MS = 2000;
/** The timer runs only while there is a connection or a request. */
const TICK_MS = 200;
const MAX_ATTEMPTS = 3;
const MAX_PIPELINED_BYTES = 8 * fuse.MAX_DATA_BYTES;
/** SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM. */
const ENDING_SIGNALS = 0x4107;

export interface Agent {
  /** Its socket. */
  readonly path: string;
  pid: number | undefined;
}

interface Call {
  readonly request: fuse.Request;
  readonly message: Buffer;
  readonly since: number;
  /** Set while a server has the request. */
  sent?: Outgoing | undefined;
  /** The agent must hear of a deletion first. */
  deletion?: 'unannounced' | 'announcing' | undefined;
  attempts: number;
  isInterrupted: boolean;
  /** The kernel has its reply. */
  isAnswered: boolean;
}

/**
 * The kernel reports every signal that has a handler, and only the first. But programs do not expect EINTR from a file, so only a
 * signal that asks the program to end counts. Undefined if the thread cannot be seen.
 */
function isAskedToEnd(thread: number): boolean | undefined {
  try {
    const status = readFileSync(`/proc/${thread}/status`, 'latin1');
    const mask = (name: string): number =>
      Number.parseInt(new RegExp(`${name}:\\s*\\w*(\\w{4})`).exec(status)?.[1] ?? '', 16);
    return ((mask('SigPnd') | mask('ShdPnd')) & ~mask('SigBlk') & ENDING_SIGNALS) !== 0;
  } catch {
    return undefined;
  }
}

/** The FUSE device of one mount. It connects to a file server when the kernel has requests, and lets go when it has had none for a while. */
export class Device {
  readonly folder: Folder;
  isClosed = false;
  readonly #agent: Agent;
  readonly #onConnecting: () => void;
  readonly #channel: FuseChannel;
  readonly #translator: Translator;
  readonly #calls = new Map<bigint, Call>();
  /** Set while connecting and while connected. */
  #attempt: AbortController | undefined;
  #connection: Socket | undefined;
  #isTaskAway = false;
  #activeAt = 0;
  #sentBytes = 0;
  #hasReadahead = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(folder: Folder, agent: Agent, onConnecting: () => void) {
    this.folder = folder;
    this.#agent = agent;
    this.#onConnecting = onConnecting;
    this.#translator = new Translator(folder, (message) => this.#channel.send(message));
    this.#channel = new FuseChannel({
      mount: (fd) => mountLocked(folder, fd),
      onRequest: (message) => this.#onRequest(Buffer.from(message)),
      onEnd: () => this.close(),
    });
  }

  /** How long the connection has been unused. 0 if it is in use, or there is none. */
  idleMs(): number {
    const isIdle = this.#connection !== undefined && this.#calls.size === 0 && !this.#translator.hasOpenFiles();
    return isIdle ? performance.now() - this.#activeAt : 0;
  }

  /** Closes an idle connection. */
  rest(): void {
    this.#disconnect(false);
    this.#translator.prune();
  }

  /** Closes the device. The directory stays mounted, and every system call on it fails. */
  close(): void {
    if (this.isClosed) return;
    this.#disconnect(false);
    this.isClosed = true;
    this.#channel.close();
  }

  #onRequest(message: Buffer): void {
    const request = fuse.parseRequest(message);
    const { opcode, unique } = request;
    if (opcode === OP.forget || opcode === OP.batchForget) this.#translator.forget(request);
    else if (opcode === OP.init)
      this.#channel.send(fuse.reply(unique, 0, fuse.initReply(pageBytes(), this.folder.volume !== undefined)));
    else if (opcode === OP.interrupt) {
      const call = this.#calls.get(request.body.readBigUInt64LE(0));
      if (call !== undefined) call.isInterrupted = true;
    } else {
      const call: Call = {
        request,
        message,
        since: performance.now(),
        attempts: 0,
        isInterrupted: false,
        isAnswered: false,
      };
      if (opcode === OP.unlink || opcode === OP.rmdir) call.deletion = 'unannounced';
      if (this.#calls.size === 0) this.#activeAt = call.since;
      this.#calls.set(unique, call);
      this.#dispatch(call);
    }
  }

  #dispatch(call: Call): void {
    const { request } = call;
    const reply =
      this.#translator.answerAlone(request, this.#connection !== undefined) ??
      (this.#isTaskAway ? this.#translator.fallbackFor(request) : undefined);
    if (reply !== undefined) return this.#settle(call, reply);
    this.#timer ??= setInterval(() => this.#tick(), TICK_MS);
    if (this.#attempt === undefined) this.#connect();
    else if (this.#connection === undefined || call.deletion === 'announcing') return;
    else if (call.deletion === 'unannounced') void this.#announce(call);
    else this.#send(call, this.#connection);
  }

  async #announce(call: Call): Promise<void> {
    const deletion = Buffer.from(fuse.namesOf(call.request)[0] ?? '', 'latin1').toString();
    call.deletion = 'announcing';
    await announceDeletion(this.#agent.path, { directory: this.folder.directory, deletion });
    call.deletion = undefined;
    if (!call.isAnswered) this.#dispatch(call);
  }

  #send(call: Call, socket: Socket): void {
    const outgoing = this.#translator.prepare(call.request, this.#sentBytes < MAX_PIPELINED_BYTES);
    if (typeof outgoing === 'number') return this.#settle(call, fuse.reply(call.request.unique, outgoing));
    call.sent = outgoing;
    this.#sentBytes += call.message.length;
    if (outgoing.early !== undefined) this.#answer(call, outgoing.early);
    fuse.sendRequest(socket, call.message, outgoing.context);
  }

  #answer(call: Call, reply: Buffer): void {
    if (!call.isAnswered) this.#channel.send(reply);
    call.isAnswered = true;
  }

  #settle(call: Call, reply: Buffer): void {
    this.#calls.delete(call.request.unique);
    this.#answer(call, reply);
  }

  #onReply(answer: Buffer): void {
    const socket = this.#connection;
    const call = this.#calls.get(answer.readBigUInt64LE(8));
    const sent = call?.sent;
    if (call === undefined || sent === undefined || socket === undefined) return;
    this.#activeAt = performance.now();
    this.#sentBytes -= call.message.length;
    call.sent = undefined;
    // The server closes the connection next, and the request then waits for another.
    if (answer.readInt32LE(4) === -fuse.ERESTART) return;
    const { opcode, unique } = call.request;
    const isAbandoned = call.isAnswered && sent.early === undefined;
    this.#settle(call, isAbandoned ? answer : sent.finish(answer));
    // The kernel does not know of the file that the server has opened.
    if (isAbandoned && (opcode === OP.open || opcode === OP.create))
      fuse.sendRequest(socket, fuse.struct(40, 40, OP.release, unique), sent.context);
  }

  #connect(): void {
    this.#attempt = new AbortController();
    this.#activeAt = performance.now();
    this.#onConnecting();
    connectToServer(this.#agent.path, this.folder.directory, this.#attempt.signal, {
      onWaiting: () => {
        this.#isTaskAway = true;
        this.#dispatchAll();
      },
      onConnected: (socket, rootIdentity) => {
        this.#connection = socket;
        this.#isTaskAway = false;
        this.#activeAt = performance.now();
        this.#translator.onConnected(rootIdentity);
        this.#raiseReadahead();
        this.#dispatchAll();
      },
      onReply: (answer) => this.#onReply(answer),
      onEnded: (mayRetry) => this.#disconnect(mayRetry),
    });
  }

  #dispatchAll(): void {
    for (const call of [...this.#calls.values()]) this.#dispatch(call);
  }

  /** With `mayRepeat`, requests that cannot have changed anything go to the next connection. All others fail. */
  #disconnect(mayRepeat: boolean): void {
    this.#attempt?.abort();
    this.#attempt = undefined;
    this.#connection = undefined;
    this.#isTaskAway = false;
    this.#sentBytes = 0;
    this.#translator.onDisconnected();
    for (const call of this.#calls.values()) {
      const { request, sent } = call;
      call.sent = undefined;
      if (mayRepeat && !call.isAnswered && ++call.attempts < MAX_ATTEMPTS && !(sent && fuse.isChange(request)))
        continue;
      this.#settle(call, this.#translator.fallbackFor(request) ?? fuse.reply(request.unique, sent ? EIO : ENOTCONN));
    }
    this.#dispatchAll();
  }

  #tick(): void {
    const now = performance.now();
    for (const call of this.#calls.values())
      if (!call.isAnswered && now - call.since >= TICK_MS) this.#check(call, now);
    if (this.#attempt === undefined) {
      clearInterval(this.#timer);
      this.#timer = undefined;
    } else if (this.idleMs() > IDLE_MS) this.rest();
    else if (this.#connection === undefined) {
      // The agent gives up before that, unless it hangs.
      if (now - this.#activeAt > CONNECT_MS * 1.5) this.#disconnect(false);
    } else if (this.#calls.size > 0 && now - this.#activeAt > STALL_MS) this.#disconnect(false);
  }

  /** Ends the wait of a request that should wait no longer. A program that is being killed closes its files without an interrupt. */
  #check(call: Call, now: number): void {
    const { request, isInterrupted } = call;
    const isEnding =
      (isInterrupted || request.opcode === OP.flush) && (isAskedToEnd(threadOf(call.message)) ?? isInterrupted);
    // An agent that makes a blocking call cannot connect the folder or permit the request.
    const isAgent = threadOf(call.message) === this.#agent.pid;
    const fallback = isAgent || now - call.since > FALLBACK_MS ? this.#translator.fallbackFor(request) : undefined;
    if (!isEnding && !isAgent && fallback === undefined) return;
    this.#translator.onAbandoned(request);
    this.#answer(call, fallback ?? fuse.reply(request.unique, isAgent ? EDEADLK : EINTR));
    if (call.sent === undefined) this.#calls.delete(request.unique);
  }

  /** The kernel takes a server's limit only if it is lower than its own, which is 128 KiB. */
  #raiseReadahead(): void {
    if (this.#hasReadahead) return;
    this.#hasReadahead = true;
    const mount = readMounts().find(({ point, type }) => point === this.folder.directory && type === LIVE_FOLDER_TYPE);
    try {
      writeFileSync(`/sys/class/bdi/${mount?.device}/read_ahead_kb`, String(fuse.READAHEAD_BYTES / 1024));
    } catch {
      // Reads are slower where /sys is read-only.
    }
  }
}

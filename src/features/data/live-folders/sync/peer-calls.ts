import { type Static, type TSchema, Type } from 'typebox';
import { serialQueue } from '#driver/serial-queue.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { frame, splitFrames } from '#model/framing.ts';
import { checker } from '#model/record-schemas.ts';
import type { ByteStream } from '#ports/transport.ts';
import { ServeRequest } from '../model.ts';
import { Calls, Message } from './calls.ts';
import { OPERATIONS, type Operation } from './protocol.ts';

// One stream carries all synchronized folders of a machine whose volumes are on one other machine. Each folder has a session in it.

/** Enough for an answer to `scan` with the longest paths and link targets. */
const MAX_MESSAGE_BYTES = 20 * 1024 * 1024;
const checkMessage = checker(Message);

export const OpenRequest = Type.Object({ id: Type.Integer(), source: ServeRequest });
export const Opened = Type.Object({ isRunning: Type.Boolean(), isReadOnly: Type.Boolean() });
export const OperateRequest = Type.Object({
  id: Type.Integer(),
  operation: Type.Enum(Object.keys(OPERATIONS) as Operation[]),
  request: Type.Unknown(),
});

/** What the volume's machine does. */
export interface VolumeMethods {
  open(request: Static<typeof OpenRequest>): Promise<Static<typeof Opened>>;
  operate(request: Static<typeof OperateRequest>): Promise<unknown>;
  close(id: number): void;
}

/** What it tells the folder's machine about a session. */
export interface SessionMethods {
  changed(id: number): void;
  ended(id: number): void;
}

const checkers = new Map<TSchema, (value: unknown) => ReturnType<typeof checkMessage> | { ok: true }>();

/** Checks what another machine has sent. Throws invalid_input. */
export function expectValid<S extends TSchema>(schema: S, value: unknown): Static<S> {
  const checked = checkers.getOrInsertComputed(schema, () => checker(schema))(value);
  if (!checked.ok) throw new TaskOrgError('invalid_input', `a message about a synchronized folder: ${checked.error}`);
  return value as Static<S>;
}

/** `ended` resolves once the stream has ended. */
export function callsOver<Remote extends VolumeMethods | SessionMethods>(stream: ByteStream, handlers: object) {
  const inTurn = serialQueue();
  const send = (message: Message): void =>
    void inTurn(() => stream.write(frame(encodeCbor(message)))).catch((error: unknown) =>
      stream.abort(toTaskOrgError(error)),
    );
  const calls = new Calls<{ [K in keyof Remote]: Extract<Remote[K], (body: never) => unknown> }>(send, handlers);
  const receive = async (): Promise<void> => {
    for await (const { body } of splitFrames(stream.source, { prefixBytes: 0, maxBodyBytes: MAX_MESSAGE_BYTES }))
      calls.receive(readMessage(body, checkMessage, 'a message about a synchronized folder', MAX_MESSAGE_BYTES));
  };
  const ended = receive()
    .then(
      () => 'the connection has ended',
      (error: unknown) => toTaskOrgError(error).message,
    )
    .then((reason) => calls.close(reason));
  return { calls, ended };
}

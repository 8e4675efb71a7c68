import { type Static, Type } from 'typebox';
import { errorCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';

// Calls in both directions over one channel of messages: between an agent and its sync process, and between two agents.

export const Message = Type.Object({
  id: Type.Integer(),
  /** Only a call has one. Its answer has the same id. */
  method: Type.Optional(Type.String()),
  body: Type.Optional(Type.Unknown()),
  error: Type.Optional(Type.Object({ code: Type.String(), message: Type.String() })),
});
export type Message = Static<typeof Message>;

type Methods<T> = { readonly [K in keyof T]: (body: never) => unknown };

export class Calls<Remote extends Methods<Remote>> {
  readonly #send: (message: Message) => void;
  readonly #handlers: ReadonlyMap<string, (body: unknown) => unknown>;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  #lastId = 0;
  #closedBy: TaskOrgError | undefined;

  constructor(send: (message: Message) => void, handlers: object) {
    this.#send = send;
    this.#handlers = new Map(Object.entries(handlers));
  }

  /** Rejects with the other end's error, or with unreachable once the channel is closed. */
  call<K extends keyof Remote & string>(
    method: K,
    body: Parameters<Remote[K]>[0],
  ): Promise<Awaited<ReturnType<Remote[K]>>> {
    if (this.#closedBy) return Promise.reject(this.#closedBy);
    const answer = Promise.withResolvers<unknown>();
    this.#pending.set(++this.#lastId, answer);
    this.#send({ id: this.#lastId, method, body });
    return answer.promise as Promise<Awaited<ReturnType<Remote[K]>>>;
  }

  /** For a call whose loss does no harm, because the end of the channel says as much. */
  notify<K extends keyof Remote & string>(method: K, body: Parameters<Remote[K]>[0]): void {
    this.call(method, body).catch(() => {});
  }

  receive({ id, method, body, error }: Message): void {
    if (method !== undefined) {
      void this.#answer(id, method, body);
      return;
    }
    const pending = this.#pending.get(id);
    this.#pending.delete(id);
    if (error) pending?.reject(new TaskOrgError(errorCode(error.code), error.message));
    else pending?.resolve(body);
  }

  close(reason: string): void {
    this.#closedBy ??= new TaskOrgError('unreachable', reason);
    for (const { reject } of this.#pending.values()) reject(this.#closedBy);
    this.#pending.clear();
  }

  async #answer(id: number, method: string, request: unknown): Promise<void> {
    let answer: Message;
    try {
      const handler = this.#handlers.get(method);
      if (handler === undefined) throw new TaskOrgError('invalid_input', 'unknown method');
      answer = { id, body: (await handler(request)) ?? null };
    } catch (cause) {
      const { code, message } = toTaskOrgError(cause);
      answer = { id, error: { code, message } };
    }
    if (!this.#closedBy) this.#send(answer);
  }
}

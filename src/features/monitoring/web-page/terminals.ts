import { randomUUID } from 'node:crypto';
import { PassThrough, Readable } from 'node:stream';
import { Type } from 'typebox';
import { expectOpenToClients } from '#core/state/closed-stacks.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { bytesOf, fields, route, type Routes, TaskParam } from '#services/api/openapi.ts';
import { FRAMES_TYPE, whileWaited } from '#services/api/streaming.ts';
import { findTask } from '#services/api/views.ts';
import { decodeFrames, encodeError, encodeFrame, FRAME } from '#services/remote/stream-frames.ts';

// Browsers cannot write a request while they read its response, as exec needs. Here, input comes in requests of its own.

const MAX_TERMINALS = 32;
const MAX_BACKLOG_BYTES = 1024 * 1024;
const Cells = Type.Integer({ minimum: 1, maximum: 2000 });
const Size = fields({ columns: Cells, rows: Cells });
const Open = fields({
  slot: Type.Integer({ minimum: 0 }),
  command: Type.Array(Type.String(), { minItems: 1, maxItems: 256 }),
  size: Size,
});
const Input = fields({ text: Type.Optional(Type.String()), size: Type.Optional(Size) });

export function terminalRoutes(app: Routes, api: ApiContext): void {
  const inputs = new Map<string, PassThrough>();
  app.post(
    '/tasks/:task/terminal',
    route(
      'operator',
      'Open a terminal in a replica; closing the response ends it',
      bytesOf(FRAMES_TYPE, 'Frames, as for exec. The Location header names the route for input.'),
      { params: TaskParam, body: Open },
    ),
    ({ params, body: { slot, command, size } }, reply) => {
      const task = findTask(api.driver.peer, params.task);
      expectOpenToClients(api.driver.peer.state(), task.spec);
      api.remote.expectReplica(task, slot);
      if (inputs.size >= MAX_TERMINALS)
        throw new TaskOrgError('busy', `${MAX_TERMINALS} terminals are open on this peer`, { hint: 'close one' });
      const id = randomUUID();
      const input = new PassThrough();
      inputs.set(id, input);
      const signal = whileWaited(reply);
      signal.addEventListener('abort', () => {
        inputs.delete(id);
        input.end();
      });
      const options = { command, size, env: {}, tty: true, interactive: true, user: '', workdir: '' };
      async function* output(): AsyncGenerator<Uint8Array> {
        // Sends the headers even if the command prints nothing.
        yield encodeFrame(FRAME.stdout);
        try {
          yield* api.remote.exec(task, slot, options, decodeFrames(input), signal);
        } catch (error) {
          yield encodeError(error);
        }
      }
      return reply
        .type(FRAMES_TYPE)
        .header('location', `/v1/terminals/${id}`)
        .send(Readable.from(output(), { objectMode: false }));
    },
  );
  app.post(
    '/terminals/:id',
    route('operator', 'Type into a terminal, or resize it', Type.Object({}), {
      params: Type.Object({ id: Type.String() }),
      body: Input,
      audit: false,
    }),
    ({ params, body }) => {
      const input = inputs.get(params.id);
      if (!input) throw new TaskOrgError('not_found', 'the terminal is closed');
      if (input.writableLength > MAX_BACKLOG_BYTES)
        throw new TaskOrgError('busy', 'the command does not read its input');
      if (body.size) input.write(encodeFrame(FRAME.resize, JSON.stringify(body.size)));
      if (body.text) input.write(encodeFrame(FRAME.stdin, body.text));
      return {};
    },
  );
}

import { Type } from 'typebox';
import { expectOpenToClients } from '#core/state/closed-stacks.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { ExecOptions } from '#ports/runtime.ts';
import { decodeFrames, encodeFrame, FRAME } from '../remote/stream-frames.ts';
import type { ApiContext } from './context.ts';
import { findTaskOrContainer } from './find-task.ts';
import { bytesOf, fields, route, type Routes, TaskParam } from './openapi.ts';
import { listOf, StatsView } from './schemas.ts';
import { FRAMES_TYPE, sendFrames } from './streaming.ts';
import { listing, nodeName } from './views.ts';

/** Exec options, as JSON in base64url. */
export const EXEC_HEADER = 'x-task-org-exec';

export function replicaRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;
  app.addContentTypeParser(FRAMES_TYPE, (_request, payload, done) => done(null, payload));

  app.post(
    '/tasks/:task/exec',
    route(
      'operator',
      'Run a command inside a replica, wherever it runs',
      bytesOf(FRAMES_TYPE, 'Frames: 1 stdout, 2 stderr; last 3 exit as JSON, or 6 error as JSON.'),
      {
        description: `Options in the ${EXEC_HEADER} header: JSON in base64url with command, env, tty, interactive, detach, user, workdir, size.`,
        params: TaskParam,
        querystring: fields({ slot: Type.Optional(Type.Integer({ minimum: 0 })) }),
        body: bytesOf(FRAMES_TYPE, 'Frames: 0 input, 4 terminal size as JSON, 5 end of input.'),
      },
    ),
    async (request, reply) => {
      const task = findTaskOrContainer(peer, request.params.task);
      const options = execOptions(request.headers[EXEC_HEADER]);
      if (request.headers['content-type'] !== FRAMES_TYPE)
        throw new TaskOrgError('invalid_input', `exec takes a body of ${FRAMES_TYPE}`);
      expectOpenToClients(peer.state(), task.spec);
      ctx.remote.expectReplica(task, request.query.slot ?? 0);
      return sendFrames(reply, async function* (gone) {
        for (const warning of await ctx.beforeCommand([task], gone))
          yield encodeFrame(FRAME.stderr, `warning: ${escapeLine(warning)}${options.tty ? '\r\n' : '\n'}`);
        const input = decodeFrames(request.body as AsyncIterable<Uint8Array>);
        yield* ctx.remote.exec(task, request.query.slot ?? 0, options, input, gone);
      });
    },
  );

  app.get(
    '/stats',
    route('viewer', 'Resource usage of replicas on all reachable machines', listOf(StatsView)),
    async () => {
      const nodes = await ctx.remote.stats(AbortSignal.timeout(5000));
      const items = nodes.flatMap(({ node, rows }) =>
        rows.map(({ copyId: replicaId, ...stats }) => {
          const replica = peer
            .facts()
            .get(node)
            ?.copies.find((c) => replicaId.startsWith(`${c.taskId}.${c.slot}.`));
          const name = replica ? (peer.state().tasks.get(replica.taskId)?.spec.name ?? replica.taskId) : replicaId;
          return { task: name, slot: replica?.slot ?? 0, node: nodeName(peer, node), ...stats };
        }),
      );
      return listing(ctx, items);
    },
  );
}

function execOptions(header: string | string[] | undefined): ExecOptions {
  try {
    const o = JSON.parse(Buffer.from(String(header), 'base64url').toString('utf8')) as Partial<ExecOptions>;
    if (!Array.isArray(o.command) || o.command.length === 0 || !o.command.every((c) => typeof c === 'string'))
      throw new Error('command');
    return {
      command: o.command,
      env: o.env ?? {},
      tty: o.tty === true,
      interactive: o.interactive === true,
      ...(o.detach === true && { detach: true, tty: false, interactive: false }),
      user: o.user ?? '',
      workdir: o.workdir ?? '',
      size: o.size ?? null,
    };
  } catch {
    throw new TaskOrgError(
      'invalid_input',
      `the ${EXEC_HEADER} header must hold the exec options as base64url JSON with a non-empty command`,
    );
  }
}

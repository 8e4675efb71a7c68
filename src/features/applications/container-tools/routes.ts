import type { Readable } from 'node:stream';
import type { FastifyReply } from 'fastify';
import { Type } from 'typebox';
import { expectOpenToClients } from '#core/state/closed-stacks.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { readUpTo } from '#model/read-up-to.ts';
import { checker } from '#model/record-schemas.ts';
import type { ByteStream } from '#ports/transport.ts';
import type { ApiContext } from '#services/api/context.ts';
import { findTaskOrContainer } from '#services/api/find-task.ts';
import { bytesOf, fields, flag, route, type Routes, TaskParam } from '#services/api/openapi.ts';
import { streamOf, TAR_TYPE, whileWaited } from '#services/api/streaming.ts';
import { type AccessRequest, ContainerPath, METHOD_ACCESS, PathView, ProcessesView, WrittenView } from './schemas.ts';

const MAX_ANSWER_BYTES = 64 * 1024 * 1024;
const checkPath = checker(PathView);
const checkProcesses = checker(ProcessesView);
const checkWritten = checker(WrittenView);

type PathRequest = { params: { task: string }; query: { slot?: number; path?: string; asUser?: boolean } };

const slot = Type.Optional(Type.Integer({ minimum: 0 }));
const AtPath = fields({ slot, path: ContainerPath });

/** Files and command lines can hold secrets, so reading them has the role of `exec`, and is audited. */
export function containerRoutes(app: Routes, api: ApiContext): void {
  const ask = async (action: AccessRequest['action'], request: PathRequest, reply: FastifyReply) => {
    const stream = await openAccess(api, action, request, reply);
    await stream.end();
    return stream;
  };
  app.get(
    '/tasks/:task/processes',
    route('operator', 'Processes of a running container', ProcessesView, {
      params: TaskParam,
      querystring: fields({ slot }),
      audit: true,
    }),
    async (request, reply) => await answerOf(await ask('processes', request, reply), checkProcesses),
  );
  app.get(
    '/tasks/:task/files/stat',
    route('operator', 'What is at a path in a running container', PathView, {
      params: TaskParam,
      querystring: AtPath,
      audit: true,
    }),
    async (request, reply) => await answerOf(await ask('stat', request, reply), checkPath),
  );
  app.get(
    '/tasks/:task/files',
    route(
      'operator',
      'Copy files out of a running container',
      bytesOf(TAR_TYPE, 'the last component of the path, and all below it'),
      { params: TaskParam, querystring: AtPath, audit: true },
    ),
    async (request, reply) => {
      const archive = await streamOf((await ask('read', request, reply)).source, (bytes) => bytes);
      return await reply.type(TAR_TYPE).send(archive);
    },
  );
  app.put(
    '/tasks/:task/files',
    route('operator', 'Unpack an archive into a directory of a running container', WrittenView, {
      params: TaskParam,
      querystring: fields({
        ...AtPath.properties,
        asUser: flag("give the files to the container's user"),
      }),
      body: bytesOf(TAR_TYPE, 'a tar archive'),
    }),
    async (request, reply) => {
      if (request.headers['content-type'] !== TAR_TYPE)
        throw new TaskOrgError('invalid_input', `expected a body of ${TAR_TYPE}`);
      const stream = await openAccess(api, 'write', request, reply);
      try {
        for await (const piece of (request.body as Readable).iterator({ destroyOnReturn: false }))
          await stream.write(piece);
      } catch (error) {
        stream.abort(toTaskOrgError(error));
        throw error;
      }
      await stream.end();
      return await answerOf(stream, checkWritten);
    },
  );
}

async function openAccess(
  api: ApiContext,
  action: AccessRequest['action'],
  request: PathRequest,
  reply: FastifyReply,
): Promise<ByteStream> {
  const { peer } = api.driver;
  const task = findTaskOrContainer(peer, request.params.task);
  if (task.spec.runtime !== 'docker')
    throw new TaskOrgError('refused', `${task.spec.name} is a process, not a container`, {
      hint: 'task-org exec runs tar or ps beside it',
    });
  if (action === 'write') expectOpenToClients(peer.state(), task.spec);
  const { slot = 0, path = '/', asUser = false } = request.query;
  const { node, replicaId } = api.remote.expectReplica(task, slot);
  const message: AccessRequest = { action, taskId: task.id, slot, replicaId, path, asUser };
  return await api.openStream(node, METHOD_ACCESS, encodeCbor(message), whileWaited(reply));
}

async function answerOf<T>({ source }: ByteStream, check: Parameters<typeof readMessage<T>>[1]): Promise<T> {
  const answer = await readUpTo(source, MAX_ANSWER_BYTES);
  if (answer.length > MAX_ANSWER_BYTES)
    throw new TaskOrgError('too_large', `the answer exceeds ${MAX_ANSWER_BYTES} bytes`);
  return readMessage(answer, check, "the answer of the replica's machine", MAX_ANSWER_BYTES);
}

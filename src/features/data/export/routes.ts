import { type Static, Type } from 'typebox';
import { ownerOf } from '#core/state/apply-data.ts';
import { importRecord } from '#core/state/catalog.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { decodeCbor } from '#model/cbor.ts';
import { COMMAND_BYTES } from '#model/command-codec.ts';
import { TaskOrgError } from '#model/errors.ts';
import { DataSetIdSchema } from '#model/record-schemas.ts';
import type { Transport } from '#ports/transport.ts';
import { expectOk, metaOf } from '#services/api/context.ts';
import { saveEdits, saveLastWrites } from '#services/api/last-writes.ts';
import { bytesOf, fields, NodeParam, route, type Routes } from '#services/api/openapi.ts';
import { streamOf, whileWaited } from '#services/api/streaming.ts';
import { findNode } from '#services/api/views.ts';
import { METHOD_DIRECT, METHOD_GET } from '#storage/transfer/chunk-exchange.ts';
import { askForOffer } from '#storage/transfer/direct-channel.ts';
import {
  METHOD_BLOCKS,
  METHOD_DESCRIBE,
  METHOD_DIRECT as METHOD_DIRECT_BLOCKS,
} from '#features/applications/images/client.ts';
import { guardRoutes } from './guard-routes.ts';
import { FRAMES_TYPE } from './import-frames.ts';
import { type ExportApiContext, importRoutes } from './import-routes.ts';
import { METHOD_LIVE } from './live-stream.ts';
import { ExportedRecord, ExportView, type Needs, StackBackups, viewExport, viewInstant } from './view.ts';

export interface ViewDeps {
  readonly transport: Pick<Transport, 'request' | 'hostOf'>;
  readonly needs: () => Promise<Needs>;
}

const DirectAddress = Type.Object({
  host: Type.String(),
  port: Type.Number(),
  identity: Type.String(),
  key: Type.String({ description: 'base64url' }),
});
export type DirectAddress = Static<typeof DirectAddress>;

export function exportRoutes(app: Routes, ctx: ExportApiContext & ViewDeps): void {
  const { peer } = ctx.driver;
  app.addContentTypeParser(FRAMES_TYPE, (_request, payload, done) => done(null, payload));

  app.post(
    '/import/records',
    route(
      'admin',
      'Import one record of an export; an existing one is kept',
      Type.Object({ imported: Type.Boolean() }),
      { body: ExportedRecord },
    ),
    async ({ body: { key, value } }) => {
      const decoded = decodeCbor(Buffer.from(value, 'base64url'), COMMAND_BYTES);
      if (!decoded.ok) throw new TaskOrgError('invalid_input', `value: ${decoded.error}`);
      const outcome = await ctx.driver.propose(importRecord.create(metaOf(ctx), { key, value: decoded.value }));
      if (outcome.ok && !outcome.result.ok && outcome.result.code === 'already_exists') return { imported: false };
      expectOk(outcome, `import of ${key}`);
      return { imported: true };
    },
  );

  const params = Type.Object({ set: DataSetIdSchema });
  app.post(
    '/export/save/:set',
    route('admin', 'Back up the last writes of a stopped replica, or fail with the reason', fields({}), { params }),
    async ({ params: { set } }) => {
      const { task, slot } = ownerOf(peer.state(), set) ?? {};
      const node = task && dataLocation(peer.state(), task, slot).places?.ranLast;
      // A machine that was removed will never deliver more.
      if (node === undefined || !peer.state().peers.has(node)) return {};
      const [warning] = await saveLastWrites(ctx, set, { outcome: 'they are only on that machine' });
      if (warning !== undefined) throw new TaskOrgError('refused', warning);
      return {};
    },
  );

  app.post(
    '/export/instant/:stack',
    route('admin', "Back up a stack's data sets at one instant, as far as that is possible", StackBackups, {
      params: Type.Object({ stack: Type.String({ maxLength: 63 }) }),
    }),
    async ({ params: { stack } }) => {
      const taken = await ctx.data.takeInstant(stack, false);
      expectOk(await ctx.driver.readCurrent(), `stack ${stack}`);
      return viewInstant(ctx, taken);
    },
  );

  app.get(
    '/export',
    route('admin', 'Read the records and data keys for an export (linearizable)', ExportView, {
      querystring: fields({
        task: Type.Optional(Type.String({ description: 'this task alone' })),
        stack: Type.Optional(Type.String({ description: 'this stack alone' })),
      }),
      // Reading an export discloses the data keys.
      audit: true,
    }),
    async (request) => {
      expectOk(await ctx.driver.readCurrent(), 'export');
      await Promise.all([...peer.state().dataSets.keys()].map((set) => saveEdits(ctx, set)));
      return viewExport(ctx, request.query, await ctx.needs());
    },
  );

  app.post(
    '/nodes/:node/stream',
    route('admin', "Stream a machine's stored chunks and images", bytesOf(FRAMES_TYPE, 'frames'), {
      params: NodeParam,
      body: fields({
        method: Type.Union([METHOD_GET, METHOD_DESCRIBE, METHOD_BLOCKS, METHOD_LIVE].map((m) => Type.Literal(m))),
        payload: Type.String({ description: 'base64url' }),
      }),
    }),
    async ({ params, body }, reply) => {
      const payload = new Uint8Array(Buffer.from(body.payload, 'base64url'));
      const stream = await ctx.openStream(findNode(peer, params.node), body.method, payload, whileWaited(reply));
      await stream.end();
      return await reply.type(FRAMES_TYPE).send(await streamOf(stream.source, (bytes) => bytes));
    },
  );

  app.post(
    '/nodes/:node/direct',
    route(
      'admin',
      "Get the address and a temporary key for fetching a machine's chunks or image blocks directly",
      DirectAddress,
      { params: NodeParam, body: fields({ method: Type.Enum([METHOD_DIRECT, METHOD_DIRECT_BLOCKS]) }) },
    ),
    async ({ params, body }) => {
      const node = findNode(peer, params.node);
      const host = ctx.transport.hostOf(node);
      if (host === undefined) throw new TaskOrgError('unreachable', `there is no direct connection to ${params.node}`);
      const offer = await askForOffer(ctx.transport, node, body.method);
      return { ...offer, host, key: Buffer.from(offer.key).toString('base64url') };
    },
  );

  importRoutes(app, ctx);
  guardRoutes(app, ctx);
}

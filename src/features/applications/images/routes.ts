import { Type } from 'typebox';
import { toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { platformOf } from '#model/platform.ts';
import type { ApiContext } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { findNode, listing, nodeName } from '#services/api/views.ts';
import { ImageView, viewImages } from '#services/api/views-images.ts';
import type { ImageOperations } from './service/image-operations.ts';
import { openLines, whileWaited } from '#services/api/streaming.ts';
import { type PullLine, PullRequest } from './schemas.ts';
import type { ImagePulls } from './service/image-pulls.ts';
import { secondHolder } from './service/image-replication.ts';
import type { ImageTags } from './service/image-tags.ts';
import { revisionSpecs } from '#features/applications/rolling-updates/model.ts';

export interface ImageApiContext extends ApiContext {
  readonly images: ApiContext['images'] & ImageOperations & Pick<ImageTags, 'push'> & Pick<ImagePulls, 'pull'>;
}

const MAX_NODES = 64;

/** One line of the response to `POST /images/bring`. Each machine's last line has the state `there` or `failed`. */
export interface BringLine {
  readonly node: string;
  readonly state: 'working' | 'there' | 'failed';
  readonly words: string;
  readonly percent: number;
}

export function imageRoutes(app: Routes, ctx: ImageApiContext): void {
  const { peer } = ctx.driver;
  pullRoute(app, ctx);

  app.get('/images', route('viewer', 'Images of all machines', listOf(ImageView)), async () => {
    const lists = await ctx.images.list(new AbortController().signal);
    const specs = [...peer.state().tasks.values()].map(({ spec }) => spec);
    const items = viewImages(
      [...lists].map(([node, images]) => [nodeName(peer, node), images]),
      specs,
      revisionSpecs.all(peer.state()).values(),
    );
    return listing(ctx, items);
  });

  app.post(
    '/images/bring',
    route('operator', 'Copy an image between machines; streams progress as JSON lines', null, {
      body: fields({
        image: Type.String({ minLength: 1, maxLength: 512 }),
        nodes: Type.Optional(
          Type.Array(Type.String({ maxLength: 128 }), {
            minItems: 1,
            maxItems: MAX_NODES,
            description: 'this machine by default',
          }),
        ),
        spare: Type.Optional(Type.Boolean({ description: 'instead of nodes: a second machine, if none has it' })),
      }),
    }),
    async (request, reply) => {
      const { image, nodes, spare } = request.body;
      const gone = whileWaited(reply);
      const to = spare
        ? await spareHolders(ctx, image, gone)
        : [...new Set(nodes === undefined ? [ctx.self] : nodes.map((node) => findNode(peer, node)))];
      const line = openLines<BringLine>(reply);
      await Promise.all(
        to.map(async (id) => {
          const node = nodeName(peer, id);
          let last = -1;
          try {
            const remark = await ctx.images.push(
              image,
              id,
              (words, percent) => {
                if (percent === last) return;
                last = percent;
                line({ node, state: 'working', words, percent });
              },
              gone,
            );
            line({ node, state: 'there', words: `${image} is there${remark && ` (${remark})`}`, percent: 100 });
          } catch (cause) {
            const { message, hint } = toTaskOrgError(cause);
            line({ node, state: 'failed', words: hint ? `${message} (${hint})` : message, percent: 0 });
          }
        }),
      );
      reply.raw.end();
      return reply;
    },
  );
}

/** The machine that is to get a second copy of this machine's image. None if another has it, or none has disk space. */
async function spareHolders(ctx: ImageApiContext, image: string, signal: AbortSignal): Promise<NodeId[]> {
  const copies = [...(await ctx.images.list(signal))].flatMap(([node, images]) =>
    images.filter(({ references }) => references.includes(normalizeImage(image))).map((one) => ({ ...one, node })),
  );
  if (copies.some(({ node }) => node !== ctx.self)) return [];
  const holder = secondHolder(ctx.driver.peer, image, copies[0]?.sizeBytes ?? 0, platformOf(process.arch));
  return holder === undefined ? [] : [holder];
}

function pullRoute(app: Routes, ctx: ImageApiContext): void {
  const summary = "Pull a tag from its registry and update the machines' tags; streams progress as JSON lines";
  app.post('/images/pull', route('operator', summary, null, { body: PullRequest }), async (request, reply) => {
    const line = openLines<PullLine>(reply);
    try {
      const report = (words: string): void => line({ state: 'working', words });
      line({ state: 'done', ...(await ctx.images.pull(request.body, report, whileWaited(reply))) });
    } catch (cause) {
      const { message, hint, code } = toTaskOrgError(cause);
      line({ state: 'failed', words: message, code, ...(hint !== undefined && { hint }) });
    }
    reply.raw.end();
    return reply;
  });
}

import { PassThrough } from 'node:stream';
import { TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { bytesOf, route } from '#services/api/openapi.ts';
import { NDJSON_TYPE } from '#services/api/streaming.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { MemberHistory, type OwnersOf } from './member-history.ts';
import { registerPage } from './page.ts';
import { terminalRoutes } from './terminals.ts';
import { ClusterWatch } from './watch.ts';

/** The page, and the routes that it needs besides the ordinary API. */
export function createWebPageService(ownersOf: OwnersOf): FeatureService {
  let history: MemberHistory | undefined;
  const historyOf = (api: ApiContext): MemberHistory => (history ??= new MemberHistory(api, ownersOf));
  let watch: ClusterWatch | undefined;
  let unsubscribe: (() => void) | undefined;
  return {
    start(api) {
      unsubscribe = api.notices.subscribe((notice) => {
        historyOf(api).record(notice);
        watch?.changed();
      });
    },
    rootRoutes: (app) => registerPage(app),
    routes(app, api) {
      terminalRoutes(app, api);
      app.get(
        '/watch',
        {
          ...route(
            'viewer',
            'Follow machines, tasks and the latest failover',
            bytesOf(NDJSON_TYPE, 'One update a line: first all tasks, then those that changed.'),
          ),
          exposeHeadRoute: false,
        },
        (request, reply) => {
          watch ??= new ClusterWatch(api, historyOf(api));
          if (watch.isFull)
            throw new TaskOrgError('busy', 'too many pages are open on this peer', { hint: 'use another peer' });
          const stream = new PassThrough();
          watch.add(stream, request.redact);
          return reply.type(NDJSON_TYPE).send(stream);
        },
      );
    },
    stop() {
      unsubscribe?.();
      history?.stop();
    },
  };
}

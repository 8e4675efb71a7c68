import { Type } from 'typebox';
import { cancelOperation, conflictOf, listOperations, tasksIn } from '#core/state/operations.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type OperationKind, OperationView } from '#model/operations.ts';
import { Str } from '#model/record-schemas.ts';
import { didYouMean } from '#model/suggest.ts';
import { commitAndApply, metaOf } from '#services/api/context.ts';
import { route } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { principalOf } from '#features/cluster/api-access/service.ts';
import type { FeatureContext } from '#features/context.ts';

/** Only admins can begin these. */
const ADMIN_KINDS: readonly OperationKind[] = ['adopt', 'eject', 'reboot', 'upgrade'];

export const viewOperations = (state: ClusterState): OperationView[] =>
  listOperations(state).map((operation) => {
    const { id, kind, what, phase, stack, machines = [], driver, hasBegun, isClosed = false, ifCancelled } = operation;
    const awaited = hasBegun ? undefined : conflictOf(state, operation);
    return {
      ...{ id, kind, what, isClosed, ifCancelled, ...(stack !== undefined && { stack }) },
      state: operation.isPaused ? 'paused' : hasBegun ? 'running' : awaited ? 'waiting' : 'preparing',
      ...(awaited ? { phase: `waits for the ${awaited.what}`, waitsFor: awaited.id } : { phase }),
      tasks: tasksIn(state, operation).map(({ spec }) => spec.name),
      machines: machines.map((node) => peerName(state, node)),
      driver: driver === undefined ? 'master' : peerName(state, driver),
    };
  });

export const createLongOperationService = ({ driver }: FeatureContext): FeatureService => ({
  views: {
    problemFields: () => {
      const operations = viewOperations(driver.peer.state());
      return operations.length > 0 ? { operations } : {};
    },
  },
  routes: (app, api) => {
    app.get('/operations', route('viewer', 'The long operations that run or wait', itemsOf(OperationView)), () => ({
      items: viewOperations(driver.peer.state()),
    }));
    app.delete(
      '/operations/:id',
      route('operator', 'Cancel an operation, and return it as it was', OperationView, {
        params: Type.Object({ id: Str(256) }),
      }),
      async (request) => {
        await driver.readCurrent();
        const { id } = request.params;
        const all = viewOperations(driver.peer.state());
        const found = all.find((one) => one.id === id);
        const ids = all.map((one) => one.id);
        const meant = ids.find((one) => one.endsWith(`:${id}`)) ?? id;
        if (found === undefined)
          throw new TaskOrgError(
            'not_found',
            `no operation ${id}${meant === id ? didYouMean(id, ids) : `; did you mean ${meant}?`}`,
            {
              hint: 'it may have ended; task-org operation ls lists them',
            },
          );
        if (ADMIN_KINDS.includes(found.kind) && principalOf(request).role !== 'admin')
          throw new TaskOrgError('forbidden', `cancelling the ${found.what} needs the role admin`);
        await commitAndApply(api, found.what, cancelOperation.create(metaOf(api), { id }));
        return found;
      },
    );
  },
});

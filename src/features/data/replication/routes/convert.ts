import { type Static, Type } from 'typebox';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { groupOwner } from '#core/state/groups.ts';
import { sameValue } from '#core/state/stable.ts';
import { isExitedService } from '#core/state/restarts.ts';
import { newestBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { type FieldIssue, TaskOrgError } from '#model/errors.ts';
import { checkValue } from '#model/schema-check.ts';
import { coerceValue } from '#model/schema-coerce.ts';
import { DEFAULT_BACKUP } from '#model/task-document-backup.ts';
import { readReplication, replicationDocumentOf } from '#model/task-document-replication.ts';
import { TaskDocument } from '#model/task-document-schema.ts';
import {
  historyIssues,
  PROTECTION_VERSION,
  REPLICATED_BACKUP_EVERY_MS,
  replicationIssues,
  ReplicationPolicy,
} from '#model/task-replication.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { withDefaultRetention } from '#services/api/default-retention.ts';
import { fields, flag, route, type Routes, TaskDocumentBody, TaskParam } from '#services/api/openapi.ts';
import { SpacePlan } from '#services/api/schemas-data.ts';
import { planSpace } from '#services/api/space-plan.ts';
import { copyHolders, replicationWarnings } from '../service/warnings.ts';
import { findTask } from '#services/api/views.ts';

const ConvertRequest = Type.Required(Type.Pick(TaskDocument, ['replication']), { additionalProperties: false });

export const ConvertView = Type.Object({
  id: Type.String({ description: "of the task, or of its group's owner" }),
  name: Type.String(),
  action: Type.String({ description: 'convert: restarts the task | adjust: changes only the settings | unchanged' }),
  replication: Type.Optional(ReplicationPolicy),
  machines: Type.Number({ description: 'machines that can hold a copy' }),
  warnings: Type.Array(Type.String()),
  space: Type.Optional(SpacePlan),
});
export type ConvertView = Static<typeof ConvertView>;

export function convertRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;
  app.put(
    '/tasks/:task/replication',
    route(
      'admin',
      "Turn replication on or off, or change its settings; takes a task document's `replication` field",
      ConvertView,
      {
        params: TaskParam,
        querystring: fields({ dryRun: flag('only check the change') }),
        body: TaskDocumentBody,
      },
    ),
    async (request): Promise<ConvertView> => {
      const named = findTask(peer, request.params.task);
      const task = groupOwner(peer.state(), named.spec) ?? named;
      const { id, spec: before } = task;
      const spec = convertedSpec(ctx, before, request.body);
      const { name, replication } = spec;
      const converts = (before.replication === undefined) !== (replication === undefined);
      const action = converts ? 'convert' : sameValue(before, spec) ? 'unchanged' : 'adjust';
      const space = request.query.dryRun ? await planSpace(ctx, [{ before, spec }]) : [];
      // The update would run a service again that has exited, unless it is stopped.
      if (converts && isExitedService(task) && request.query.dryRun !== true) {
        const stop = { type: 'task.desire', taskId: id, desired: 'stopped', restart: false } as const;
        await commitAndApply(ctx, `replication of ${name}`, { ...stop, ...metaOf(ctx) });
      }
      if (action !== 'unchanged' && request.query.dryRun !== true)
        await commitAndApply(ctx, `replication of ${name}`, { type: 'task.update', ...metaOf(ctx), taskId: id, spec });
      const warnings = replicationWarnings(peer, spec);
      const leftOut = dataSetsOf(peer.state(), name).reduce((sum, set) => sum + (newestBackup(set)?.leftOut ?? 0), 0);
      if (converts && leftOut > 0)
        warnings.push(
          `the data is carried over through a backup, which leaves out ${leftOut} sockets, devices or mount points; task-org verify ${name} names them`,
        );
      if (action === 'adjust' && sizeOf(spec) < sizeOf(before))
        warnings.push('an existing file system never shrinks; to apply a lower size, convert to none and back');
      const machines = copyHolders(peer).length;
      return {
        id,
        name,
        action,
        ...(replication && { replication }),
        machines,
        warnings,
        ...(space.length > 0 && { space }),
      };
    },
  );
}

const sizeOf = ({ replication }: TaskSpec): number => replication?.sizeBytes ?? Number.POSITIVE_INFINITY;

/** Settings that the request omits keep their values. */
function convertedSpec(ctx: ApiContext, before: TaskSpec, body: unknown): TaskSpec {
  const { replication: current, noReplication: _noReplication, noBackup, ...spec } = before;
  const state = ctx.driver.peer.state();
  const request = coerceValue(ConvertRequest, body) as Static<typeof ConvertRequest>;
  const issues = checkValue(ConvertRequest, request);
  throwIssues(spec, issues);
  const asked = typeof request.replication === 'string' ? { mode: request.replication } : request.replication;
  const kept = asked.mode === 'none' ? undefined : current && replicationDocumentOf(current);
  const replication = readReplication({ ...kept, ...asked }, issues);
  throwIssues(spec, issues);
  if (replication === undefined) {
    throwIssues(spec, historyIssues(spec));
    const isStored = clusterSupports(state, PROTECTION_VERSION);
    return { ...spec, ...(isStored && { noReplication: true }), ...(noBackup && { noBackup }) };
  }
  const backup = { ...DEFAULT_BACKUP, everyMs: REPLICATED_BACKUP_EVERY_MS };
  const backedUp = spec.backup === undefined ? withDefaultRetention({ ...spec, backup }, {}) : spec;
  const replicated: TaskSpec = { ...backedUp, replication, onPartition: 'stop' };
  throwIssues(spec, replicationIssues(replicated));
  return replicated;
}

function throwIssues({ name }: TaskSpec, details: FieldIssue[]): void {
  if (details.length > 0)
    throw new TaskOrgError('invalid_input', `the replication of ${name} was not changed`, { details });
}

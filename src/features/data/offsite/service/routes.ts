import { Type } from 'typebox';
import { rotationMark } from '#core/state/key-rotations.ts';
import { lastFullRotation } from '#model/data-keys.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { locationUrl, type StoreLocation } from '#model/store-location.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, expectOk, proposeCommand } from '#services/api/context.ts';
import { documentBody, route, type Routes } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { findNode, listing, nodeName } from '#services/api/views.ts';
import { additionRefusal, addTarget, NO_HISTORY, removeTarget, requestRun, updateTarget } from '../core/commands.ts';
import { removalWarnings, retentionWarnings } from '../core/history-loss.ts';
import { statusOf } from '../core/status.ts';
import {
  attemptOf,
  formerTargets,
  type RunRequest,
  type Target,
  TargetName,
  type TargetSettings,
  targets,
} from '../model.ts';
import {
  AddBody,
  Added,
  PruneBody,
  Queued,
  type SettingsBody,
  TargetAccess,
  TargetView,
  UpdateBody,
  VerifyBody,
} from '../schemas.ts';
import { openAccess, readConnection, sealAccess } from './access.ts';
import type { OffsiteRpc } from './rpc.ts';
import { DEFAULT_SETTINGS, readBody, readSettings } from './settings.ts';

interface Context extends ApiContext {
  readonly rpc: OffsiteRpc;
}

const params = Type.Object({ name: TargetName });
const about = (name: string): string => `off-site target ${name}`;

async function find({ driver }: Context, name: string): Promise<Target> {
  if (!targets.get(driver.peer.state(), name)) await driver.readCurrent();
  const target = targets.get(driver.peer.state(), name);
  if (!target) throw new TaskOrgError('not_found', `there is no ${about(name)}`, { hint: 'task-org offsite ls' });
  return target;
}

/** A target of the cluster before its restore, as one that has never run. */
function formerTarget({ driver, clock }: Context, name: string): Target | undefined {
  const state = driver.peer.state();
  const url = targets.get(state, name) ? undefined : formerTargets.get(state, name)?.url;
  if (url === undefined) return undefined;
  return { name, url, sealed: new Uint8Array(), settings: DEFAULT_SETTINGS, ...NO_HISTORY, addedAt: clock.wall() };
}

async function view({ driver: { peer }, clock, rpc }: Context, target: Target): Promise<TargetView> {
  const { name, url, endpoint, addedAt, settings } = target;
  const attempt = attemptOf(target);
  const status = statusOf(target, clock.wall(), attempt && (await rpc.progressOf(attempt)));
  const isAlone = ![...targets.all(peer.state()).values()].some((other) => other.name !== name && other.snapshot);
  const tasks = isAlone ? [...peer.state().tasks.values()].filter(({ spec }) => isOffsiteOnly(spec)) : [];
  return {
    ...(tasks.length > 0 && { onlyHistoryOf: tasks.map(({ spec }) => spec.name).sort() }),
    name,
    url,
    ...(endpoint !== undefined && { endpoint }),
    addedAt,
    settings,
    ...(settings.node !== undefined && { nodeName: nodeName(peer, settings.node) }),
    ...status,
    runs: status.runs.map((run) => (run.node ? { ...run, nodeName: nodeName(peer, run.node as NodeId) } : run)),
  };
}

const withWarnings = (shown: TargetView, warnings: string[]): TargetView =>
  warnings.length > 0 ? { ...shown, warnings } : shown;

const settingsOf = ({ driver, clock }: Context, body: SettingsBody, before: TargetSettings): TargetSettings =>
  readSettings(body, before, { wall: clock.wall(), findNode: (name) => findNode(driver.peer, name) });

/** A path most likely means the machine on which it was typed. */
function firstToTest({ self, driver }: Context, { kind }: StoreLocation): NodeId[] {
  const master = driver.peer.leader() ?? self;
  return kind === 'directory' ? [self, master] : [master, self];
}

async function add(ctx: Context, body: AddBody): Promise<Added> {
  const { driver } = ctx;
  const { name, recoveryKey = '', adopt = false, dryRun } = body;
  if (typeof recoveryKey !== 'string' || (recoveryKey === '' && !dryRun))
    throw new TaskOrgError('invalid_input', 'recoveryKey: expected a recovery key in its text form');
  const connection = readConnection(body.location, body.credentials);
  const { location } = connection;
  const settings = settingsOf(ctx, body, DEFAULT_SETTINGS);
  const sealed = sealAccess(ctx.dataKeys, name, { ...connection, recoveryKey });
  const url = locationUrl(location);
  const endpoint = location.kind === 's3' ? location.endpoint : undefined;
  const added = { name, url, ...(endpoint !== undefined && { endpoint }), sealed, settings };
  // The test writes to the target, so whatever the cluster would refuse is refused first.
  expectOk(await driver.readCurrent(), about(name));
  const refusal = additionRefusal(driver.peer.state(), added);
  if (refusal !== undefined)
    throw new TaskOrgError(
      refusal.code === 'already_exists' ? refusal.code : 'refused',
      `${about(name)}: ${refusal.reason}`,
    );
  const { testedOn, isNew, snapshots } = await ctx.rpc.test(
    { name, sealed, settings, adopt, purpose: dryRun ? 'dry-run' : 'add' },
    firstToTest(ctx, location),
  );
  if (!dryRun) await proposeCommand(ctx, about(name), addTarget, added);
  const keyMark = rotationMark(ctx.clusterId, lastFullRotation(ctx.dataKeys));
  return { name, url, testedOn, isNew, snapshots, ...(keyMark !== undefined && { keyMark }) };
}

/** The target's access with other credentials. */
function resealed({ dataKeys }: Context, { name, sealed }: Target, credentials: unknown): Uint8Array {
  const access = openAccess(dataKeys, name, sealed);
  return sealAccess(dataKeys, name, { ...access, ...readConnection(access.location, credentials) });
}

async function update(ctx: Context, name: string, body: UpdateBody): Promise<TargetView> {
  expectOk(await ctx.driver.readCurrent(), about(name));
  const target = await find(ctx, name);
  const settings = settingsOf(ctx, body, target.settings);
  const sealed = body.credentials === undefined ? target.sealed : resealed(ctx, target, body.credentials);
  const before = target.settings;
  const warnings = retentionWarnings(name, before, settings);
  if (body.dryRun) return withWarnings(await view(ctx, { ...target, settings }), warnings);
  // Other settings can be changed while the target is down.
  if (sealed !== target.sealed || settings.node !== before.node || (before.appendOnly && !settings.appendOnly)) {
    const first = firstToTest(ctx, openAccess(ctx.dataKeys, name, sealed).location);
    await ctx.rpc.test({ name, sealed, settings, adopt: true, purpose: 'update' }, first);
  }
  await proposeCommand(ctx, about(name), updateTarget, { name, addedAt: target.addedAt, sealed, settings });
  return withWarnings(await view(ctx, await find(ctx, name)), warnings);
}

async function queue(ctx: Context, { name }: Target, request: RunRequest): Promise<Queued> {
  const { index } = await proposeCommand(ctx, about(name), requestRun, { name, request });
  return { id: index };
}

function runRoutes(app: Routes, ctx: Context): void {
  app.post(
    '/offsite/:name/backup',
    route('operator', 'Queue a backup to a target', Queued, { params }),
    async (request) => await queue(ctx, await find(ctx, request.params.name), { kind: 'backup' }),
  );
  app.post(
    '/offsite/:name/verify',
    route('operator', "Queue a check of a target's data", Queued, { params, body: documentBody(VerifyBody) }),
    async ({ params: { name }, body }) => {
      const { sample } = readBody(VerifyBody, body);
      const target = await find(ctx, name);
      const sampleBytes = parseBytes(sample) ?? target.settings.sampleBytes;
      return await queue(ctx, target, { kind: 'verify', ...(sample !== 'all' && { sampleBytes }) });
    },
  );
  app.post(
    '/offsite/:name/prune',
    route('admin', 'Queue the removal of given snapshots, or of expired ones', Queued, { params, body: PruneBody }),
    async ({ params: { name }, body: { snapshots, credentials } }) => {
      const target = await find(ctx, name);
      if (target.settings.appendOnly && credentials === undefined && !target.url.startsWith('/'))
        throw new TaskOrgError('refused', `${about(name)} is append-only`, {
          hint: 'give credentials that may delete; they are used for this run alone',
        });
      return await queue(ctx, target, {
        kind: 'prune',
        ...(snapshots && { remove: snapshots }),
        ...(credentials !== undefined && { sealed: resealed(ctx, target, credentials) }),
      });
    },
  );
}

export function offsiteRoutes(app: Routes, ctx: Context): void {
  const { driver } = ctx;
  app.get('/offsite', route('viewer', 'List the off-site targets', listOf(TargetView)), async () => {
    const all = [...targets.all(driver.peer.state()).values()].sort((a, b) => (a.name < b.name ? -1 : 1));
    return listing(ctx, await Promise.all(all.map((target) => view(ctx, target))));
  });
  app.get(
    '/offsite/:name',
    route('viewer', 'Show an off-site target', TargetView, { params }),
    async (request) => await view(ctx, await find(ctx, request.params.name)),
  );
  app.post(
    '/offsite',
    route('admin', 'Test and add an off-site target', Added, { body: documentBody(AddBody) }),
    ({ body }) => add(ctx, readBody(AddBody, body)),
  );
  app.patch(
    '/offsite/:name',
    route('admin', "Change a target's settings or credentials", TargetView, { params, body: documentBody(UpdateBody) }),
    (request) => update(ctx, request.params.name, readBody(UpdateBody, request.body)),
  );
  app.delete(
    '/offsite/:name',
    route('admin', 'Remove a target; its snapshots stay', TargetView, { params }),
    async ({ params: { name } }) => {
      const shown = await view(ctx, formerTarget(ctx, name) ?? (await find(ctx, name)));
      await proposeCommand(ctx, about(name), removeTarget, { name });
      return withWarnings(shown, removalWarnings(shown, ctx.clock.wall()));
    },
  );
  // POST, so that it is audited.
  app.post(
    '/offsite/:name/access',
    route('admin', "Read a target's credentials and recovery key", TargetAccess, { params }),
    async ({ params: { name } }) => openAccess(ctx.dataKeys, name, (await find(ctx, name)).sealed),
  );
  runRoutes(app, ctx);
}

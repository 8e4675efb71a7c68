import { dataLocation } from '#core/state/data-location.ts';
import { peerName } from '#core/state/peer-name.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { checkCommandOf } from '#model/check-labels.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { isTimeZoneBind } from '#model/host-access.ts';
import { HOST_PATH_PART } from '#model/host-path-backups.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { shortList } from '#model/short-list.ts';
import { MAX_NOTE_LENGTH, MAX_NOTES } from '#model/test-stacks.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { FeatureViews } from '#services/api/feature-views.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { findNode, named } from '#services/api/views.ts';
import { type DeployBody, deploymentCommands, draftTask } from '#features/applications/compose/core.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { storeValues, withStoredNames } from '#features/applications/compose/service.ts';
import { slotHostname } from '#features/applications/container-tools/core.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { openEnv, sealEnv } from '#features/applications/secrets/service.ts';
import { type Definition, specsAt } from '#features/applications/stack-history/service.ts';
import { dataElsewhere, isStopped, servicesOf } from '#features/applications/stack-updates/core.ts';
import { withEdits } from '#features/data/project-volumes/core.ts';
import { beginTestStack, endTestStack } from '../core/commands.ts';
import { GapError } from '../core/gaps.ts';
import { type Isolated, isolate, nameInTestStack } from '../core/isolate.ts';
import { hasRunOn, memoryOf, rankMachines, whyUnfit } from '../core/machines.ts';
import { mapParts } from '../core/parts.ts';
import { TEST_STACK_LIMITS, type Purpose, type TestStack } from '../model.ts';
import type { TestStackRequest } from '../schemas.ts';
import { type Chosen, type ChosenData, chooseData } from './choose-data.ts';
import { choosePorts } from './choose-ports.ts';
import { type TestStackContext, expectRealStack } from './context.ts';
import { findGaps } from './find-gaps.ts';
import { type HostBackup, hostBackupsOf, usableBackups } from './host-backups.ts';
import { offsiteSpecs } from './offsite-specs.ts';

// Plans a test stack, and records it.

export interface TestStackOrder extends TestStackRequest {
  readonly stack: string;
  readonly purpose: Purpose;
  readonly lifetimeMs: number;
  /** Instead of the specs of the backups' time. */
  readonly specs?: readonly TaskSpec[];
}

export interface BegunTestStack {
  readonly testStack: TestStack;
  /** By the name of a real task: what it has to do without in the test stack. */
  readonly lacks: Isolated['lacks'];
  /** By the name of a real task: the command that a check runs in its container of the test stack. */
  readonly commands: ReadonlyMap<string, readonly string[]>;
}

type Names = { readonly stack: string; readonly testStack: string };

function isolateOn(api: ApiContext, names: Names, specs: readonly TaskSpec[], node: NodeId): Isolated {
  const state = api.driver.peer.state();
  const own = isStopped(state, names.stack) ? [] : servicesOf(state, names.stack);
  const stopped = own.flatMap(({ desired, spec }) => (desired === 'stopped' ? spec.name : []));
  const isolated = isolate(specs, stopped, {
    ...{ ...names, node },
    hasFilesOf: (spec) => hasRunOn(state, spec, node) || taskNamed(state, spec.name) === undefined,
    memoryOf: (spec) => memoryOf(state, spec),
    hostnameOf: (spec) => slotHostname(state, spec, 0),
  });
  const lacks = new Map(isolated.lacks);
  for (const spec of specs.filter(({ name }) => !isolated.leftOut.has(name))) {
    const others = dataElsewhere(state, [draftTask(spec, undefined)])?.map((task) => task.spec.name);
    if (others !== undefined)
      lacks.set(spec.name, [...(lacks.get(spec.name) ?? []), ...(others.length > 0 ? others : ['its external data'])]);
  }
  return { ...isolated, lacks };
}

const aloneHint = ({ purpose }: TestStackOrder): { hint?: string } =>
  purpose === 'check' ? { hint: 'task-org try TASK --check starts one task alone' } : {};

/** Returns the best machine that has room. Throws a retryable error if none has. */
async function chooseMachine(
  { api, machine }: TestStackContext,
  order: TestStackOrder,
  { names, specs, data }: { names: Names; specs: readonly TaskSpec[]; data: Pick<TestStack, 'snapshots' | 'parts'> },
  signal: AbortSignal,
): Promise<Isolated & { readonly node: NodeId }> {
  const { peer } = api.driver;
  const view = api.driver.clusterView();
  const ranked = order.node === undefined ? rankMachines(view, specs, data.snapshots) : [findNode(peer, order.node)];
  const reasons: string[] = [];
  for (const node of ranked) {
    const isolated = isolateOn(api, names, specs, node);
    const reason =
      whyUnfit(view, isolated.specs, node) ??
      (await machine.whyNoRoom(node, data, signal).catch((error: unknown) => toTaskOrgError(error).message));
    if (reason === undefined) return { ...isolated, node };
    reasons.push(`${peerName(view.state, node)}: ${named(peer, reason)}`);
  }
  throw new TaskOrgError(
    'refused',
    `no machine can run a test stack of ${names.stack} (${reasons.slice(0, 3).join('; ')})`,
    {
      retryable: true,
      ...aloneHint(order),
    },
  );
}

async function planData(
  ctx: TestStackContext,
  names: Names,
  chosen: ChosenData,
  { specs, hostBackups }: { specs: readonly TaskSpec[]; hostBackups: readonly HostBackup[] },
  signal: AbortSignal,
) {
  const all = [...chosen.items];
  const listed = [];
  for (const { snapshot, source } of all)
    listed.push({ set: snapshot.set, parts: await ctx.blobs.paths.call('parts', [source], { path: '' }, signal) });
  const { parts, missing, notes } = mapParts(names, specs, listed);
  for (const one of usableBackups(hostBackups)) {
    const task = nameInTestStack(names, one.spec.name);
    parts.push({ snapshot: all.length, from: HOST_PATH_PART, task, to: `volume/${one.set}` });
    all.push(one.chosen);
  }
  if (all.length > TEST_STACK_LIMITS.snapshots || parts.length > TEST_STACK_LIMITS.parts)
    throw new TaskOrgError(
      'too_large',
      `a test stack has at most ${TEST_STACK_LIMITS.snapshots} data sets and ${TEST_STACK_LIMITS.parts} volumes`,
    );
  function backupOf(holder: string, part: string): Chosen | undefined {
    const found = parts.find(({ task, from }) => task === nameInTestStack(names, holder) && from === part);
    return found && all[found.snapshot];
  }
  return { snapshots: all.map(({ snapshot }) => snapshot), parts, missing, notes, backupOf };
}

/** Only the test stack's machine can measure them. */
function describeHostFiles({ specs }: Isolated, hostBackups: readonly HostBackup[]): string[] {
  const restored = usableBackups(hostBackups).map(({ path }) => path);
  const paths = specs.flatMap(({ binds = [], shares = [] }) => [
    ...binds.filter((bind) => !isTimeZoneBind(bind) && !restored.includes(bind.source)).map(({ source }) => source),
    ...shares.map(({ target }) => target),
  ]);
  if (paths.length === 0) return [];
  const limit = formatBytes(TEST_STACK_LIMITS.hostPathBytes);
  return [
    `it gets the present files of ${shortList([...new Set(paths)], 2)}; a folder of over ${limit}, or without room for a copy, is read in place, where files that change meanwhile may be outdated or unreadable`,
  ];
}

function describeDifferences(
  api: ApiContext,
  specs: readonly TaskSpec[],
  { leftOut, lacks }: Isolated,
  views: FeatureViews,
): string[] {
  const state = api.driver.peer.state();
  return specs.flatMap(({ name, service = name, volumes }) => {
    if (leftOut.has(name)) return `${service} is left out: ${leftOut.get(name)}`;
    const task = taskNamed(state, name);
    const unsaved = (task ? dataLocation(state, task).leftBehind : []).filter(
      (path) => !volumes.some((one) => one.path === path),
    );
    const own = task?.slots.flatMap(({ slot }) => views.slotFields(task, slot).containerData ?? []) ?? [];
    return [
      ...(own.length > 0
        ? [`${service} has data at risk outside its volumes, which is in no backup: ${[...new Set(own)].join(', ')}`]
        : []),
      ...(lacks.has(name) ? [`${service} runs without ${lacks.get(name)?.join(', ')}`] : []),
      ...(unsaved.length > 0 ? [`${unsaved.join(', ')} of ${service} is in no backup, and starts empty`] : []),
    ];
  });
}

/**
 * Stores the secrets and configs of that time that the cluster no longer has, and returns the specs with their new names. They are
 * removed with the test stack, so their names must differ from those that the real stack or another test stack would give them.
 */
async function withMissingValues(
  api: ApiContext,
  testStack: string,
  specs: readonly TaskSpec[],
  { values = [] }: Definition,
) {
  const usual = await storeValues(api, testStack, { tasks: [], values: [...values] }, true);
  const names = new Map<string, string>();
  for (const value of values) {
    const wanted = usual.get(`${value.kind}/${value.name}`) ?? value.name;
    if (hasSecret(api.driver.peer.state(), value.kind, wanted)) continue;
    const own = { ...value, name: `${value.name.slice(0, 100)}-${testStack.slice(-4)}` };
    const [stored = wanted] = (await storeValues(api, testStack, { tasks: [], values: [own] }, false)).values();
    names.set(`${value.kind}/${wanted}`, stored);
  }
  return specs.map((spec) => withStoredNames(spec, names));
}

async function record(api: ApiContext, testStack: TestStack, isolated: readonly TaskSpec[], definition: Definition) {
  const { name, stack } = testStack;
  try {
    const specs = (await withMissingValues(api, name, isolated, definition)).map((spec) => ({
      ...spec,
      env: sealEnv(api.dataKeys, name, openEnv(api.dataKeys, stack, spec.env)),
    }));
    const gone = specs
      .flatMap(referencesOf)
      .find(({ kind, source }) => !hasSecret(api.driver.peer.state(), kind, source));
    if (gone !== undefined)
      throw new TaskOrgError(
        'not_found',
        `stack ${stack} had the ${gone.kind} ${gone.source} then, which has been removed`,
      );
    const deployment = { name, id: `copy.${name}`, source: `a test stack of ${stack}`, specs };
    const last = (body: DeployBody) => beginTestStack.create(metaOf(api), { copy: testStack, deployment: body });
    for (const command of deploymentCommands(metaOf(api), deployment, last))
      await commitAndApply(api, `a test stack of ${stack}`, command);
  } catch (error) {
    await api.driver.propose(endTestStack.create(metaOf(api), { name, reason: 'it could not begin' }));
    throw error;
  }
}

function newName(api: ApiContext, stack: string): string {
  const name = `${stack.slice(0, 40)}-copy-${Buffer.from(api.random.bytes(2)).toString('hex')}`;
  return stacks.get(api.driver.peer.state(), name) === undefined ? name : newName(api, stack);
}

/** Returns once the test stack is in the records. If this throws, nothing is left of it. A check throws a GapError if data is in no backup. */
export async function begin(
  ctx: TestStackContext,
  order: TestStackOrder,
  signal: AbortSignal,
): Promise<BegunTestStack> {
  const { api } = ctx;
  const { stack, purpose, lifetimeMs } = order;
  expectOk(await api.driver.readCurrent(), `stack ${stack}`);
  expectRealStack(api, stack);
  const names = { stack, testStack: newName(api, stack) };
  const chosen = await chooseData(ctx, stack, order, signal);
  const definition = order.specs
    ? { specs: order.specs, notes: [] }
    : (chosen.definition ??
      (await (chosen.saved ? offsiteSpecs(api, names, chosen.saved) : specsAt(api, stack, chosen.atMs))));
  // A point and an off-site snapshot have the edits of their time already.
  const isFinal = (order.specs ?? chosen.definition ?? chosen.saved) !== undefined;
  const specs = definition.specs.map((spec) =>
    isFinal ? spec : withEdits(api.driver.peer.state(), spec, chosen.atMs),
  );
  api.permit?.(specs);
  const wanted = isolateOn(api, names, specs, api.self).specs.map(({ copyOf }) => copyOf?.task);
  if (wanted.length === 0)
    throw new TaskOrgError('refused', `no service of stack ${stack} can run in isolation`, aloneHint(order));
  const included = specs.filter(({ name }) => wanted.includes(name));
  const isOffsite = order.offsite !== undefined;
  const isNewest = (isOffsite ? order.atMs : chosen.atMs) === undefined;
  const hostBackups =
    purpose === 'check'
      ? await hostBackupsOf(
          ctx,
          included,
          { ...order, atMs: isOffsite ? chosen.atMs : (order.atMs ?? chosen.atMs) },
          signal,
        )
      : [];
  const { missing, notes, backupOf, ...data } = await planData(
    ctx,
    names,
    chosen,
    { specs: included, hostBackups },
    signal,
  );
  const coverage = { hostBackups, isNewest, isOffsite, backupOf };
  // The newest off-site snapshot may be older than a service.
  const present = isNewest ? servicesOf(api.driver.peer.state(), stack).map(({ spec }) => spec) : [];
  const { leftOut } = isolateOn(api, names, present, api.self);
  const added = present.filter(({ name }) => !leftOut.has(name) && !specs.some((spec) => spec.name === name));
  const gaps = purpose === 'check' ? await findGaps(ctx, { ...coverage, specs: [...included, ...added] }, signal) : [];
  if (gaps.length > 0) throw new GapError(gaps);
  const unsaved = missing.filter(
    (name) => purpose === 'update' && taskNamed(api.driver.peer.state(), name)?.spec.backup,
  );
  if (unsaved.length > 0 || (purpose === 'check' && data.parts.length === 0))
    throw new TaskOrgError('not_found', `${unsaved.join(', ') || `stack ${stack}`} has no backup`, {
      hint: `task-org backup now --stack ${stack}`,
    });
  const { node, ...isolated } = await chooseMachine(ctx, order, { names, specs, data }, signal);
  const { note, ...opened } = purpose === 'look' ? await choosePorts(api, order, specs, isolated.specs) : {};
  const views = await api.views.ask();
  const { state, condition, wall } = api.driver.clusterView();
  const testStack: TestStack = {
    ...{ name: names.testStack, stack, purpose, node, ...data },
    ...opened,
    createdAt: wall,
    expiresAt: wall + lifetimeMs,
    absent: [...state.peers.keys()].filter((id) => condition(id).kind !== 'ok'),
    term: api.driver.peer.consensus().term,
    notes: [
      note ?? [],
      chosen.notes,
      definition.notes,
      describeDifferences(api, specs, isolated, views),
      describeHostFiles(isolated, hostBackups),
      notes,
    ]
      .flat()
      .slice(0, MAX_NOTES)
      .map((note) => note.slice(0, MAX_NOTE_LENGTH).toWellFormed()),
  };
  signal.throwIfAborted();
  await record(api, testStack, isolated.specs, definition);
  const commands = included.flatMap((spec) => {
    const command = checkCommandOf(((isNewest && taskNamed(state, spec.name)?.spec) || spec).labels);
    return command === undefined ? [] : [[spec.name, command] as const];
  });
  return { testStack, lacks: isolated.lacks, commands: new Map(commands) };
}

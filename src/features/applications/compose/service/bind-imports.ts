import { once } from 'node:events';
import { type Static, Type } from 'typebox';
import { adoptions } from '#core/state/adoptions.ts';
import { hostPins } from '#core/state/host-pins.ts';
import { peerName } from '#core/state/peer-name.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { isPerMachine, overlaps, usesPath } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { Str } from '#model/record-schemas.ts';
import { AbsolutePath } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { type ApiContext, expectOk } from '#services/api/context.ts';
import { bytesOf, fields, route, type Routes } from '#services/api/openapi.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { NDJSON_TYPE, openLines, whileWaited } from '#services/api/streaming.ts';
import { findNode } from '#services/api/views.ts';
import { locateData, type MachinePaths, survey } from '#features/applications/host-access/service.ts';
import { bindImports, importedPaths, MAX_IMPORTS, outdatedBind } from '../core/bind-imports.ts';
import { stopWavesKeepingEnded } from '../core/start-plan.ts';
import { isStackData, STACK_LIMITS, stackTasks } from '../model.ts';
import { StackParams as params } from '../schemas.ts';
import { chooseServices } from './lifecycle.ts';

// What `up --import-binds` has to know of the cluster. The files themselves are read by the client.

const KEEP_ALIVE_MS = 10_000;

const ImportQuestion = fields({
  tasks: Type.Array(Type.Unknown(), {
    maxItems: STACK_LIMITS.services,
    description: 'task documents with their binds',
  }),
  paths: Type.Array(AbsolutePath('a path to import'), { maxItems: MAX_IMPORTS }),
  bindsOn: Type.Optional(Str(128)),
});

const ImportSource = Type.Object({
  path: Type.String(),
  obstacle: Type.Optional(Type.String({ description: 'why it stays a host path' })),
  question: Type.Optional(Type.String({ description: 'why it is unclear which machine has its files' })),
  machine: Type.Optional(Type.String({ description: 'the machine that has them; absent if none is known to' })),
  identity: Type.Optional(Type.String({ description: 'of the file or directory on that machine' })),
  users: Type.Array(Type.Object({ service: Type.String(), isRunning: Type.Boolean() }), {
    description: 'deployed services that bind it',
  }),
});
export type ImportSource = Static<typeof ImportSource>;

const UsedHostPath = Type.Object({
  path: Type.String(),
  isWritten: Type.Boolean(),
  hasKind: Type.Boolean({ description: 'it is declared as pinned or shared' }),
  lastOn: Type.Optional(
    Type.String({ description: 'of a service that was removed: the machine where it wrote there' }),
  ),
});
export type UsedHostPath = Static<typeof UsedHostPath>;

export const usedHostPaths = (state: ClusterState, stack: string): UsedHostPath[] => [
  ...stackTasks(state, stack)
    .flatMap(({ spec }) => spec.binds ?? [])
    .map(({ source, readOnly, pinned, shared = false }) => ({
      path: source,
      isWritten: !readOnly,
      hasKind: pinned ?? shared,
    })),
  ...[...hostPins.all(state).values()]
    .filter(
      (pin) => !state.taskNames.has(pin.task) && (pin.stack ?? stack) === stack && isStackData(state, stack, pin.task),
    )
    .flatMap(({ paths, node }) =>
      paths.map((path) => ({ path, isWritten: true, hasKind: false, lastOn: peerName(state, node) })),
    ),
];

export function bindImportRoutes(app: Routes, api: ApiContext): void {
  const { peer } = api.driver;
  app.get(
    '/stacks/:name/imported-binds',
    route('viewer', 'Host paths of a stack that were imported into volumes', itemsOf(Type.String()), { params }),
    async ({ params: { name } }) => {
      // An outdated answer is safe: the deployment and each start check the binds again.
      await api.driver.readCurrent();
      return { items: importedPaths(peer.state(), name) };
    },
  );
  app.get(
    '/stacks/:name/host-paths',
    route('viewer', 'Host paths that a stack binds, or wrote to before it was removed', itemsOf(UsedHostPath), {
      params,
    }),
    async ({ params: { name } }) => {
      await api.driver.readCurrent();
      return { items: usedHostPaths(peer.state(), name) };
    },
  );
  app.post(
    '/stacks/:name/import-sources',
    route(
      'operator',
      'Which machine has the files of host paths, and which services use them; changes nothing',
      itemsOf(ImportSource),
      { params, body: ImportQuestion },
    ),
    async ({ params: { name }, body: { tasks, paths, bindsOn } }) => {
      expectOk(await api.driver.readCurrent(), `stack ${name}`);
      if (importedPaths(peer.state(), name).length + paths.length > MAX_IMPORTS)
        throw new TaskOrgError('refused', `a stack can import at most ${MAX_IMPORTS} paths`);
      const specs = tasks.map((document) => parseTask({ ...api, admit: (spec) => spec }, document));
      const chosen = bindsOn === undefined ? undefined : findNode(peer, bindsOn);
      const machines = await survey(api, name, paths);
      return { items: paths.map((path) => importSource(peer.state(), { name, specs, path }, machines, chosen)) };
    },
  );
  app.post(
    '/stacks/:name/stop-for-import',
    route(
      'operator',
      'Stop services until this connection closes',
      bytesOf(NDJSON_TYPE, 'once they have stopped: {replacement}, for the deployment that ends the import'),
      { params, body: fields({ services: Type.Array(Str(128), { minItems: 1, maxItems: STACK_LIMITS.services }) }) },
    ),
    async ({ params: { name }, body: { services } }, reply) => {
      const gone = whileWaited(reply);
      await replaceData(api, {
        what: `import into stack ${name}`,
        // A deployment follows, which must not be kept out.
        kind: 'rollout',
        stop: stopWavesKeepingEnded(chooseServices(api, name, services).chosen),
        sets: [],
        readsData: false,
        stage: async (replacement) => {
          openLines(reply)({ replacement });
          // Finds out that the client's machine is gone.
          reply.raw.socket?.setKeepAlive(true, KEEP_ALIVE_MS);
          if (!gone.aborted) await once(gone, 'abort');
          return [];
        },
      });
    },
  );
}

export function importSource(
  state: ClusterState,
  { name, specs, path }: { readonly name: string; readonly specs: readonly TaskSpec[]; readonly path: string },
  machines: readonly MachinePaths[],
  chosen: NodeId | undefined,
): ImportSource {
  const deployed = stackTasks(state, name).filter(({ spec }) => usesPath(spec, path));
  const users = deployed.map(({ spec, desired }) => ({
    service: spec.service ?? spec.name,
    isRunning: desired === 'running',
  }));
  const outsider = [...state.tasks.values()].find(
    ({ spec }) => spec.stack !== name && !isInTestStack(spec) && usesPath(spec, path),
  );
  if (outsider !== undefined) return { path, users, obstacle: `${outsider.spec.name}, outside the stack, uses it too` };
  const earlier = importedPaths(state, name).find((one) => overlaps(one, path));
  if (earlier !== undefined) return { path, users, obstacle: `${earlier} in it was imported before` };
  if (machines.some(({ states }) => states?.get(path)?.kind === 'special'))
    return { path, users, obstacle: 'it is a socket or device' };
  const planned = specs.filter(
    (spec) => usesPath(spec, path) && !deployed.some((task) => task.spec.name === spec.name),
  );
  const all = [...deployed.map(({ spec }) => spec), ...planned];
  const { verdict, machine: found, reason, findings } = locateData(state, { specs: all, paths: [path] }, machines);
  const isOpen = verdict !== 'clear' || found === undefined;
  const machine = chosen !== undefined && isOpen ? machines.find(({ id }) => id === chosen) : found;
  if (verdict !== 'clear' && chosen === undefined)
    return {
      path,
      users,
      question: `it is unclear which machine has the files of ${path}, because ${reason}: ${findings}`,
    };
  const identity = machine?.states?.get(path)?.identity;
  return { path, users, ...(machine && { machine: machine.name }), ...(identity && { identity }) };
}

/** Throws refused. It stops clients that do not know of the import, and a rollback to the bind. */
export function expectNoOutdatedBind(state: ClusterState, spec: TaskSpec): void {
  const problem = outdatedBind(state, spec);
  if (problem !== undefined)
    throw new TaskOrgError('refused', problem, {
      hint: 'run task-org compose up, which mounts the volume for that path and those below it',
    });
}

/**
 * A renamed project is a new stack, which would start on the files that another one moved into the cluster. Throws refused for an
 * adopted folder, and returns warnings for imported ones.
 */
export function checkPathsOfOtherStacks(state: ClusterState, spec: TaskSpec): string[] {
  const usedBy = ({ binds = [], volumes }: TaskSpec): string[] => [
    ...binds.flatMap(({ source, readOnly, pinned, shared }) => (readOnly || pinned || shared ? [] : source)),
    ...volumes.flatMap(({ importedFrom, from }) => (from === undefined && importedFrom) || []),
  ];
  const before = taskNamed(state, spec.name)?.spec;
  const added = isPerMachine(spec) ? [] : usedBy(spec).filter((path) => !before || !usedBy(before).includes(path));
  const problem = (stack: string, paths: readonly string[]): string | undefined => {
    const path = stack === spec.stack ? undefined : added.find((one) => paths.some((root) => isWithin(one, root)));
    return (
      path &&
      `${spec.name} would start on outdated files in ${path}: the cluster has the present ones, in the stack ${stack}`
    );
  };
  for (const [stack, { phase, choices }] of adoptions.all(state)) {
    const folders = (choices?.binds ?? []).flatMap(({ path, as }) => (as === 'replicated' ? path : []));
    const message = phase === 'adopted' ? problem(stack, folders) : undefined;
    if (message !== undefined)
      throw new TaskOrgError('refused', message, {
        hint: `if the project was renamed, give its file name: ${stack}; to use the machine's files, make that mount pinned`,
      });
  }
  return [...bindImports.all(state)].flatMap(([stack, { paths }]) => problem(stack, paths) ?? []);
}

import type { FastifyRequest } from 'fastify';
import { taskId } from '#model/ids.ts';
import { isTag, repositoryOf } from '#model/image-reference.ts';
import type { Permit } from '#services/api/context.ts';
import { findTaskOrContainer } from '#services/api/find-task.ts';
import { expectUnsharedTag, forbidden, isOwn, originalOf, type Scope, stackOfName, visibleStacks } from './scope.ts';
import { checkSpecs, privilegeIn, privilegeOf } from './scope-specs.ts';

// The routes that a limited token may call, if its role allows them. Every other route is refused.

/** A validated request. Each route has some of these fields. */
type Request = FastifyRequest<{
  Params: Partial<Record<'name' | 'project' | 'task' | 'seed' | 'id' | 'volume', string>>;
  Querystring: { stack?: string; image?: string };
  Body: {
    id?: string;
    image?: string;
    stacks?: readonly string[];
    services?: string[];
    offsite?: unknown;
    binds?: { volume: string }[];
    values?: { kind: string; name: string }[];
  };
}>;

interface RouteRule {
  /** Throws forbidden. */
  readonly check?: (scope: Scope, request: Request) => unknown;
  /** Removes what belongs to others from a successful answer. */
  readonly filter?: (scope: Scope, answer: never) => unknown;
}

function readable(scope: Scope, stack: string | undefined, what = `stack ${stack}`): string {
  if (stack !== undefined && visibleStacks(scope).has(stack)) return stack;
  throw forbidden(`${what} is outside this token's stacks: ${scope.stacks.join(', ')}`, 'name one of them');
}

function writable(scope: Scope, stack: string): string {
  const privilege = privilegeIn(scope, stack);
  if (!privilege) return stack;
  throw forbidden(`stack ${stack} is read-only for a limited token, because of ${privilege}`, 'have that removed');
}

const stackInPath = (scope: Scope, { params }: Request): string => readable(scope, params.name ?? params.project);

function stackOfTask(scope: Scope, { params }: Request): string {
  const task = findTaskOrContainer({ state: () => scope.state }, params.task ?? '');
  const stack = readable(scope, task.spec.stack, `task ${params.task}`);
  // So that the handler cannot resolve the name to another task.
  params.task = task.id;
  return stack;
}

/** What a token of this scope may deploy in the stack. Throws forbidden if the stack is read-only for it. */
export function permitOf(scope: Scope, stack: string): Permit {
  writable(scope, stack);
  if (originalOf(scope, stack) !== undefined) throw forbidden(`${stack} is a test stack`, 'deploy the real stack');
  return (specs, dataFrom = [], values = []) => {
    for (const { kind, name } of values)
      if (stackOfName(scope, name, '_') !== stack)
        throw forbidden(`${kind}s: the name ${name} is not reserved for stack ${stack}`, 'leave out its name key');
    checkSpecs(scope, stack, specs, dataFrom);
  };
}

/** The handler passes its final specs to `request.permit`. */
function deploy(scope: Scope, request: Request, stack: string): void {
  request.permit = permitOf(scope, stack);
  request.permit([], [], request.body.values);
}

/** Ids take precedence over names, so a freely chosen one could stand in for another task. */
function ownRun(scope: Scope, id = ''): void {
  if (!/^run-[0-9a-f]{12}$/.test(id)) throw forbidden('id: expected run- and 12 hex digits', 'use compose run');
  const task = scope.state.tasks.get(taskId(id));
  if (task !== undefined) readable(scope, task.spec.stack, `task ${id}`);
}

function exec(scope: Scope, request: Request): void {
  writable(scope, stackOfTask(scope, request));
  if (scope.state.tasks.get(taskId(request.params.task ?? ''))?.spec.runtime !== 'docker')
    throw forbidden('runtime: this task is a process of the machine', 'name a service');
}

function changeBind(scope: Scope, request: Request): void {
  const stack = writable(scope, stackInPath(scope, request));
  const { volume: inPath } = request.params;
  for (const { volume } of inPath === undefined ? (request.body.binds ?? []) : [{ volume: inPath }])
    if (stackOfName(scope, volume, '-') !== stack)
      throw forbidden(`${volume} is not a volume of stack ${stack}`, 'use a token for its stack');
}

function ownSeed(scope: Scope, { params: { seed } }: Request): void {
  const stack = scope.stacks.find((one) => seed?.startsWith(scope.lookups.seedPrefix(one)));
  writable(scope, readable(scope, stack, `seed ${seed}`));
}

const moveTag = (scope: Scope, image = ''): void =>
  expectUnsharedTag(
    scope,
    image,
    scope.stacks.filter((stack) => !privilegeIn(scope, stack)),
  );

/** Only under the stack's own names: otherwise it could supply `postgres:17` before another stack first uses that. */
function uploadImage(scope: Scope, { query: { image = '' } }: Request): void {
  if (!isTag(image) || image.includes('/') || !isOwn(scope, stackOfName(scope, repositoryOf(image), '-')))
    throw forbidden(`image: ${image} is not reserved for this token`, `leave it out, name it ${scope.stacks[0]}-NAME`);
  moveTag(scope, image);
}

/** A schedule is not among these routes: it would later pull whatever tags the stack then has. */
function updateImages(scope: Scope, request: Request): void {
  const stack = writable(scope, stackInPath(scope, request));
  for (const { spec } of scope.state.tasks.values())
    if (spec.stack === stack && (request.body.services?.includes(spec.service ?? '') ?? spec.service !== undefined))
      moveTag(scope, spec.image);
}

function ownStacks(scope: Scope, { body }: Request): void {
  body.stacks = body.stacks?.map((stack) => readable(scope, stack)) ?? scope.stacks;
}

/** A test stack has the stack's secrets and data. The handler passes the specs of the backups' time to `request.permit`. */
function startTestStack(scope: Scope, request: Request): void {
  const stack = writable(scope, stackInPath(scope, request));
  if (request.body.offsite !== undefined)
    throw forbidden('offsite: a limited token cannot read off-site snapshots', 'use the backups in the cluster');
  request.permit = (specs) => {
    const privilege = privilegeOf(scope, stack, specs);
    if (privilege)
      throw forbidden(
        `a limited token cannot start a test stack of ${stack} as it was, because of ${privilege}`,
        'choose another time',
      );
  };
}

/** Only the name still tells whose a test stack was once it has ended. */
const testStackInPath = (scope: Scope, { params: { name = '' } }: Request): string =>
  readable(scope, originalOf(scope, name) ?? name.replace(/-copy-[0-9a-f]{4}$/, ''), `stack ${name}`);

const OPEN: RouteRule = {};
const READ_STACK: RouteRule = { check: stackInPath };
const CHANGE_STACK: RouteRule = { check: (scope, request) => writable(scope, stackInPath(scope, request)) };
const DEPLOY_STACK: RouteRule = { check: (scope, request) => deploy(scope, request, stackInPath(scope, request)) };
const READ_TASK: RouteRule = { check: stackOfTask };
const CHANGE_TASK: RouteRule = { check: (scope, request) => writable(scope, stackOfTask(scope, request)) };
const ownItems = (key: string): RouteRule => ({
  filter: (scope, { items, seenBy, oldestFactMs }: { items: Record<string, unknown>[] } & Record<string, unknown>) => {
    const visible = visibleStacks(scope);
    return { items: items.filter((item) => visible.has(item[key])), seenBy, oldestFactMs };
  },
});
const isOwnTask = (scope: Scope, id = ''): boolean => isOwn(scope, scope.state.tasks.get(taskId(id))?.spec.stack);

export const LIMITED_ROUTES: Readonly<Record<string, RouteRule>> = {
  'GET /v1/version': OPEN,
  'GET /v1/endpoints': OPEN,
  'GET /v1/ca': OPEN,
  'GET /v1/session': OPEN,
  'GET /v1/session/methods': OPEN,
  'DELETE /v1/session': OPEN,

  'GET /v1/stacks': ownItems('name'),
  'GET /v1/stacks/:name': READ_STACK,
  'GET /v1/stacks/:name/adoption': READ_STACK,
  'GET /v1/stacks/:name/binds': READ_STACK,
  'GET /v1/stacks/:name/history': READ_STACK,
  'GET /v1/stacks/:name/identity': READ_STACK,
  'GET /v1/stacks/:name/imported-binds': READ_STACK,
  'GET /v1/stacks/:name/logs': READ_STACK,
  'GET /v1/stacks/:name/networks/:network': READ_STACK,
  'PUT /v1/stacks/:name': DEPLOY_STACK,
  'GET /v1/stacks/:name/revisions': READ_STACK,
  // The files have values that a token could not reach in a stack that is read-only for it.
  'GET /v1/stacks/:name/files': CHANGE_STACK,
  'GET /v1/stacks/:name/project': CHANGE_STACK,
  'PUT /v1/stacks/:name/files': DEPLOY_STACK,
  'DELETE /v1/stacks/:name': CHANGE_STACK,
  'POST /v1/stacks/:name/down': CHANGE_STACK,
  'POST /v1/stacks/:name/start': CHANGE_STACK,
  'POST /v1/stacks/:name/restart': CHANGE_STACK,
  'POST /v1/stacks/:name/stop': CHANGE_STACK,
  'POST /v1/stacks/:name/kill': CHANGE_STACK,
  'POST /v1/stacks/:name/rm': CHANGE_STACK,
  'GET /v1/stacks/:name/updates': READ_STACK,
  'POST /v1/stacks/:name/updates': { check: updateImages },
  'POST /v1/stacks/:name/updates/rollback': CHANGE_STACK,
  'PUT /v1/stacks/:name/updates/tasks': DEPLOY_STACK,
  'PUT /v1/stacks/:name/updates/files': DEPLOY_STACK,
  'POST /v1/stacks/:name/runs': {
    check: (scope, request) => [deploy(scope, request, stackInPath(scope, request)), ownRun(scope, request.body.id)],
  },
  'GET /v1/stacks/:name/runs/:id': {
    check: (scope, request) => [stackInPath(scope, request), ownRun(scope, request.params.id)],
  },
  'POST /v1/stacks/:name/runs/:id/attach': {
    check: (scope, request) => [writable(scope, stackInPath(scope, request)), ownRun(scope, request.params.id)],
  },
  'POST /v1/stacks/:name/runs/:id/signal': CHANGE_STACK,

  'GET /v1/copies': ownItems('stack'),
  'GET /v1/copies/:name': { check: testStackInPath },
  'DELETE /v1/copies/:name': { check: testStackInPath },
  'POST /v1/copies/:name/links': CHANGE_STACK,
  'POST /v1/stacks/:name/copies': { check: startTestStack },
  'GET /v1/stacks/:name/checks': READ_STACK,
  'GET /v1/stacks/:name/checks/logs': READ_STACK,
  'POST /v1/stacks/:name/checks': { check: startTestStack },
  'DELETE /v1/stacks/:name/checks': CHANGE_STACK,
  'PUT /v1/stacks/:name/checks/schedule': { check: startTestStack },
  'DELETE /v1/stacks/:name/checks/schedule': CHANGE_STACK,

  'GET /v1/domains': ownItems('stack'),
  'GET /v1/tasks': ownItems('stack'),
  'GET /v1/tasks/:task': READ_TASK,
  'GET /v1/tasks/:task/logs': READ_TASK,
  'GET /v1/tasks/:task/why': READ_TASK,
  'GET /v1/tasks/:task/history': READ_TASK,
  'GET /v1/tasks/:task/processes': READ_TASK,
  'POST /v1/tasks/:task/exec': { check: exec },
  'POST /v1/tasks/:task/stop': CHANGE_TASK,
  'POST /v1/tasks/:task/scale': CHANGE_TASK,
  'POST /v1/tasks/:task/rollback': { check: (scope, request) => deploy(scope, request, stackOfTask(scope, request)) },

  'GET /v1/mounts/projects/:project': READ_STACK,
  'GET /v1/mounts/projects/:project/tasks': READ_STACK,
  'POST /v1/mounts/projects/:project': DEPLOY_STACK,
  'POST /v1/mounts/projects/:project/binds/:volume/preview': { check: changeBind },
  'POST /v1/mounts/projects/:project/binds/:volume/choice': { check: changeBind },
  'PUT /v1/mounts/projects/:project/homes': { check: changeBind },
  'DELETE /v1/mounts/projects/:project': CHANGE_STACK,
  'GET /v1/mounts/seeds/:seed': { check: ownSeed },
  'PUT /v1/mounts/seeds/:seed': { check: ownSeed },
  'GET /v1/mounts/seeds/:seed/base': { check: ownSeed },
  'PUT /v1/mounts/seeds/:seed/changes': { check: ownSeed },
  'GET /v1/mounts/conflicts': {
    filter: (scope, conflicts: { taskId: string }[]) => conflicts.filter((one) => isOwnTask(scope, one.taskId)),
  },

  'GET /v1/images/replicas': { check: (scope, { query }) => readable(scope, query.stack, 'that stack') },
  'GET /v1/images/updates': ownItems('stack'),
  'POST /v1/images/updates': { ...ownItems('stack'), check: ownStacks },
  'POST /v1/images/pull': { check: (scope, { body }) => moveTag(scope, body.image) },
  'PUT /v1/images/archive': { check: uploadImage },
  'GET /v1/network/ports': {
    filter: (scope, { machines }: { machines: { closed: { task: string }[] | null }[] }) => ({
      machines: machines.map(({ closed, ...machine }) => ({
        ...machine,
        closed: closed?.filter(({ task }) => isOwnTask(scope, scope.state.taskNames.get(task))) ?? null,
      })),
    }),
  },
};

/** Throws forbidden for a route that is not listed. */
export function ruleOf({ method, routeOptions: { url } }: FastifyRequest): RouteRule {
  const rule = LIMITED_ROUTES[`${method} ${url}`];
  if (rule === undefined) throw forbidden(`a limited token cannot call ${method} ${url}`, 'use task-org compose');
  return rule;
}

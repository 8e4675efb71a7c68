import { type Static, Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { wallMs } from '#model/ids.ts';
import { ParameterValues } from '#model/parameters.ts';
import type { ApiContext } from '#services/api/context.ts';
import { documentBody, fields, flag, OPTIONAL_BODY, route, type Routes } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { shippedBy } from '#features/data/project-volumes/model.ts';
import {
  applyChainCommand,
  deleteSessionCommand,
  initSessionCommand,
  measurementsFor,
  removeChainCommand,
  startSessionCommand,
  stopSessionCommand,
} from '../core/commands.ts';
import { chains, sessionOf } from '../core/records.ts';
import { variantOf } from '../core/stages.ts';
import { viewChain, viewPlan, viewSession } from '../core/views.ts';
import { parseChainDocument } from '../document.ts';
import { ChainView, PlanView, SessionView } from '../model/views.ts';
import { type ChainSpec, handlersWithFiles, isActive, SessionName, type SessionRecord } from '../model.ts';
import { ChainDocument } from '../schemas.ts';
import { findChain } from './cluster.ts';
import type { ChainRuntime } from './runtime.ts';
import { sessionValues } from './session-values.ts';

export type LoadRuntime = () => Promise<ChainRuntime>;
export const ChainParam = Type.Object({ chain: Type.String() });
export const SESSION_QUERY = { session: Type.Optional(Type.String({ ...SessionName, description: 'default: main' })) };
const SessionParam = Type.Object({ chain: Type.String(), session: SessionName });
const ForceQuery = fields({ force: flag('stop what runs') });
const SessionBody = Type.Object({ parameters: Type.Optional(ParameterValues) });
const Removed = Type.Object({ removed: Type.String() });
const DocumentBody = documentBody(ChainDocument);

type SessionParam = Static<typeof SessionParam>;

/** Checks the document, its machines, secrets and host access, and pins its images. */
async function admitChain(api: ApiContext, document: unknown): Promise<ChainSpec> {
  const state = api.driver.peer.state();
  const parsed = parseChainDocument(document);
  const details = parsed.ok
    ? [...unknownMachines(api, parsed.spec), ...shippedBy(handlersWithFiles(document)).issues]
    : parsed.issues;
  if (!parsed.ok || details.length > 0)
    throw new TaskOrgError('invalid_input', 'the chain document is not as expected', {
      details,
      hint: 'nothing was changed; fix the fields and apply it again',
    });
  const before = chains.get(state, parsed.spec.name)?.spec;
  for (const handler of parsed.spec.handlers)
    for (const variant of handler.variants) {
      const earlier = before && variantOf(before, { handler: handler.name, variant: variant.name });
      const admitted = api.admit({ ...variant.task, name: handler.name }, { isTemplate: true });
      variant.task = await api.images.resolve({ ...admitted, name: variant.task.name }, earlier?.task);
    }
  return parsed.spec;
}

function unknownMachines({ driver }: ApiContext, { source, handlers, parameters }: ChainSpec) {
  const known = new Set<string>([...driver.peer.state().peers.values()].flatMap(({ name, nodeId }) => [name, nodeId]));
  return [['source', source], ...handlers.map(({ name, pin }) => [`handlers.${name}.node`, pin.node])].flatMap(
    ([path = '', machine]) =>
      machine === undefined || known.has(machine) || (parameters && path !== 'source' && machine.includes('${'))
        ? []
        : {
            path,
            message: `no machine ${machine}; ${path === 'source' && handlers.some(({ name }) => name === machine) ? 'for a handler that produces packets, write source: true under it' : 'see task-org node ls'}`,
          },
  );
}

export function chainRoutes(app: Routes, api: ApiContext, load: LoadRuntime): void {
  const { peer } = api.driver;
  const show = (name: string) => viewChain(api.driver.clusterView(), findChain(peer.state(), name));
  const ofChain = { params: ChainParam };
  /** Throws not_found. */
  const runtimeFor = async (chain: string): Promise<ChainRuntime> => {
    await api.driver.readCurrent();
    findChain(peer.state(), chain);
    return await load();
  };

  app.get('/chains', route('viewer', 'List chains', itemsOf(ChainView)), () => ({
    items: [...chains.all(peer.state()).keys()].sort().map(show),
  }));

  app.get('/chains/:chain', route('viewer', 'A chain with its sessions', ChainView, ofChain), ({ params }) =>
    show(params.chain),
  );

  app.post(
    '/chains',
    route('operator', 'Create or update a chain', ChainView, { body: DocumentBody }),
    async ({ body }) => {
      const spec = await admitChain(api, body);
      await (await load()).commit(applyChainCommand, { spec, start: false }, spec.name);
      return show(spec.name);
    },
  );

  app.delete(
    '/chains/:chain',
    route('operator', 'Remove a chain', Removed, { ...ofChain, querystring: ForceQuery }),
    async ({ params: { chain }, query: { force = false } }) => {
      await (await runtimeFor(chain)).commit(removeChainCommand, { chain, force }, chain);
      return { removed: chain };
    },
  );

  app.get(
    '/chains/:chain/plan',
    route('viewer', 'The best plan now, and why', PlanView, { ...ofChain, querystring: fields(SESSION_QUERY) }),
    async ({ params: { chain }, query: { session } }) => {
      const record = findChain(peer.state(), chain);
      const { plan, problem } = await (await load()).plan(record, sessionOf(peer.state(), chain, session));
      return viewPlan(peer.state(), plan, problem);
    },
  );

  app.post(
    '/chain-plans',
    route('operator', 'Plan a document without storing it', PlanView, { body: DocumentBody }),
    async ({ body }) => {
      const spec = await admitChain(api, body);
      const record = { spec, revision: 1, updatedAt: wallMs(0), measured: measurementsFor(peer.state(), spec) };
      const { plan, problem } = await (await load()).plan(record, sessionOf(peer.state(), spec.name));
      return viewPlan(peer.state(), plan, problem);
    },
  );

  function showSession({ chain, session }: SessionParam): SessionView {
    const record = sessionOf(peer.state(), chain, session);
    if (record === undefined) throw new TaskOrgError('timeout', 'the change is committed, but this peer lags behind');
    return viewSession(api.driver.clusterView(), record);
  }

  for (const [action, summary] of [
    ['init', 'Create a session'],
    ['start', 'Plan a session and start its handlers'],
  ] as const)
    app.post(
      `/chains/:chain/sessions/:session/${action}`,
      { ...route('operator', summary, SessionView, { params: SessionParam, body: SessionBody }), ...OPTIONAL_BODY },
      async ({ params, body }) => {
        const runtime = await runtimeFor(params.chain);
        const target = { ...params, ...sessionValues(peer.state(), params, body.parameters) };
        await (action === 'init'
          ? runtime.commit(initSessionCommand, target, target.chain)
          : start(api, runtime, target));
        return showSession(params);
      },
    );

  app.post(
    '/chains/:chain/sessions/:session/stop',
    route('operator', "Remove a session's tasks", SessionView, { params: SessionParam }),
    async ({ params: { chain, session } }) => {
      const runtime = await runtimeFor(chain);
      await runtime.drain(sessionOf(peer.state(), chain, session));
      await runtime.commit(stopSessionCommand, { chain, session }, chain);
      return showSession({ chain, session });
    },
  );

  app.delete(
    '/chains/:chain/sessions/:session',
    route('operator', 'Delete a session', Removed, { params: SessionParam, querystring: ForceQuery }),
    async ({ params: { chain, session }, query: { force = false } }) => {
      await (await runtimeFor(chain)).commit(deleteSessionCommand, { chain, session, force }, chain);
      return { removed: session };
    },
  );
}

/** Refuses a start whose bounds cannot be met, before any task exists. */
async function start(
  api: ApiContext,
  runtime: ChainRuntime,
  target: SessionParam & Pick<SessionRecord, 'parameters'>,
): Promise<void> {
  const { chain, session, parameters } = target;
  const state = api.driver.peer.state();
  const record = sessionOf(state, chain, session);
  if (record && isActive(record))
    throw new TaskOrgError('refused', `chain ${chain}: session ${session} is ${record.state} already`);
  const { plan, problem } = await runtime.plan(findChain(state, chain), record, parameters);
  if (!plan?.meetsBounds)
    throw new TaskOrgError('refused', `chain ${chain} was not started: ${problem}`, {
      hint: 'change its bounds or variants, or add a machine; task-org chain plan shows the nearest plan',
    });
  await runtime.commit(startSessionCommand, { ...target, plan }, chain);
}

import { type Static, Type } from 'typebox';
import { isPaired } from '#core/consensus/take-over.ts';
import { peerName } from '#core/state/peer-name.ts';
import { setTieBreaker, TieBreakerRecord, tieBreakerOf } from '#core/state/tie-breaker.ts';
import { pollUntil } from '#driver/retry.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed, checker, Null, Str } from '#model/record-schemas.ts';
import { locationUrl, type StoreConnection, type StoreLocation } from '#model/store-location.ts';
import { LOCATIONS_HINT, TieBreakerView } from '#model/tie-breaker.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { fields, route } from '#services/api/openapi.ts';
import { quorumOf } from '#services/api/quorum.ts';
import { isThere } from '#services/api/task-data.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { readConnection } from '#features/data/offsite/service.ts';
import { accessOf, connectionOfTarget, createStoreClient, type StoreClient, seal } from './access.ts';
import { proveCredentials, proveStore } from './proof.ts';
import { HANG_MS } from './store-helper.ts';
import { serverOf } from './stores/types.ts';
import { viewTieBreaker } from './view.ts';

const WHAT = 'the tie-breaker';
const PATH = '/cluster/tie-breaker';
/** During set-up, one machine has the other make requests to the store. */
const METHOD = 'tie-breaker.request';
const MAX_MESSAGE_BYTES = 128 * 1024;
/** How long a change waits for the voters to follow. */
const SETTLING = { everyMs: 100, timeoutMs: 15_000 };

/** A machine with new credentials inspects the store for 12 s before it takes over. */
const TAKING_OVER = { everyMs: 100, timeoutMs: 30_000 };

const name = Type.String({ pattern: '^[a-z0-9][a-z0-9.]{0,63}$' });
const checkRequest = checker(
  Closed({
    store: TieBreakerRecord,
    request: Type.Union([
      Closed({ op: Type.Literal('create'), name, value: Str(256) }),
      Closed({ op: Type.Literal('read'), name }),
      Closed({ op: Type.Literal('locate') }),
      Closed({ op: Type.Literal('close') }),
    ]),
  }),
);
const checkReply = checker(Type.Union([Closed({ value: Null(Str(4096)) }), Closed({ error: Str(4096) })]));

// The connection is checked by hand, because a schema error would quote the credentials.
const SetBody = fields({
  target: Type.Optional(Type.String({ maxLength: 128, description: 'an off-site target, instead of a location' })),
  location: Type.Optional(Type.Unknown({ description: 'as for an off-site target; default: the present one' })),
  credentials: Type.Optional(Type.Unknown()),
});

function connectionOf(ctx: FeatureContext, { target, location, credentials }: Static<typeof SetBody>): StoreConnection {
  if (target !== undefined && (location ?? credentials) !== undefined)
    throw new TaskOrgError('invalid_input', 'expected either target, or location and credentials');
  const present = credentials === undefined ? undefined : tieBreakerOf(ctx.driver.peer.state());
  const connection =
    target === undefined
      ? readConnection(location ?? (present && accessOf(ctx, present).location), credentials)
      : connectionOfTarget(ctx, target);
  const hint = LOCATIONS_HINT;
  if (connection === undefined) throw new TaskOrgError('not_found', `there is no off-site target ${target}`, { hint });
  if (connection.location.kind === 'rclone')
    throw new TaskOrgError('invalid_input', 'location: an rclone remote cannot create a record atomically', { hint });
  return connection;
}

/** Leaves out what identifies the server to a client, which may change together with the password. */
const placeOf = (location: StoreLocation): string =>
  JSON.stringify([locationUrl(location), location.kind === 's3' && [location.endpoint, location.region]]);

/** The addresses of the machines, and the floating addresses of tasks. */
function addressOwners({ driver: { peer } }: FeatureContext): Map<string, string> {
  const owners = new Map<string, string>();
  for (const { name, addresses } of peer.facts().values())
    for (const address of addresses) owners.set(address.split('/')[2] as string, `the machine ${name}`);
  for (const { spec } of peer.state().tasks.values())
    if (spec.address !== undefined) owners.set(spec.address.split('/')[0] as string, `the task ${spec.name}`);
  return owners;
}

export function createTieBreakerService(ctx: FeatureContext): FeatureService {
  const { driver, transport } = ctx;
  const { peer } = driver;
  const askHere = createStoreClient(ctx);
  let isTesting = false;
  /** New credentials that this machine uses while it has no vote to record them, and the record that they replace. */
  let unrecorded: { readonly store: TieBreakerRecord; readonly replaces: TieBreakerRecord } | undefined;
  driver.useTieBreaker(async (request) => {
    const store = tieBreakerOf(peer.state());
    if (store === undefined) return { error: 'it was removed' };
    return await askHere(unrecorded?.replaces === store ? unrecorded.store : store, request);
  });

  const contender = (node: NodeId, store: TieBreakerRecord) => ({
    name: peerName(peer.state(), node),
    ask: async (request: Parameters<StoreClient>[1]) => {
      if (node === peer.self) return await askHere(store, request);
      const reply = await transport.request(node, METHOD, encodeCbor({ store, request }), { timeoutMs: 2 * HANG_MS });
      return readMessage(reply, checkReply, 'malformed reply', MAX_MESSAGE_BYTES);
    },
  });

  /** One machine cannot test a store, but it can show that other credentials lead to the one that was tested. */
  async function renewCredentials(
    api: ApiContext,
    present: TieBreakerRecord,
    connection: StoreConnection,
    target: string | undefined,
  ) {
    const sealed = seal(ctx, { ...accessOf(ctx, present), ...connection });
    const store = { id: present.id, url: present.url, ...(target !== undefined && { target }), sealed };
    await askHere(store, { op: 'close' });
    await proveCredentials(contender(peer.self, store), store.id);
    unrecorded = { store, replaces: present };
    if (!(await pollUntil(() => quorumOf(peer).ok, TAKING_OVER)))
      throw new TaskOrgError(
        'no_quorum',
        `the credentials work, but cannot be recorded: ${viewTieBreaker(peer).message}`,
        {
          hint: 'this machine uses them until its peer restarts; repeat the command when the cluster works again',
        },
      );
    expectOk(await driver.readCurrent(), WHAT);
    if (tieBreakerOf(peer.state())?.id !== store.id)
      throw new TaskOrgError('refused', 'the tie-breaker was changed meanwhile; repeat the command');
    await commitAndApply(api, WHAT, setTieBreaker.create(metaOf(api), { store }));
    await pollUntil(() => viewTieBreaker(peer).state !== 'failing', SETTLING);
    return { ...viewTieBreaker(peer), races: 0 };
  }

  async function set(
    api: ApiContext,
    body: Static<typeof SetBody>,
    isCancelled: () => boolean,
  ): Promise<TieBreakerView & { races: number }> {
    const present = tieBreakerOf(peer.state());
    const others = [...peer.state().peers.keys()].filter((id) => id !== peer.self);
    // For some seconds after a start, a member counts as alive although it has never connected.
    const isAlone = !others.some((id) => isThere(peer)(id) && (peer.members().get(id)?.connected || quorumOf(peer).ok));
    if (!isAlone || present === undefined) expectOk(await driver.readCurrent(), WHAT);
    const connection = connectionOf(ctx, body);
    if (isAlone && present !== undefined && placeOf(accessOf(ctx, present).location) === placeOf(connection.location))
      return await renewCredentials(api, present, connection, body.target);
    const isUp = (id: NodeId) => isThere(peer)(id) && peer.members().get(id)?.connected && peer.facts().has(id);
    // A machine that has just joined takes a moment to connect.
    const partner = others.length > 0 ? await pollUntil(() => others.find(isUp), SETTLING) : undefined;
    if (partner === undefined)
      throw new TaskOrgError('refused', 'a tie-breaker is tested by two machines, and only this one is up', {
        hint: `start the other machine, or join one with task-org token${present ? `; to change only the credentials, give the location ${present.url}` : ''}`,
      });
    if (isTesting) throw new TaskOrgError('busy', 'another tie-breaker is being tested', { retryable: true });
    const random = (bytes: number): string => Buffer.from(ctx.random.bytes(bytes)).toString('hex');
    const store = {
      id: random(6),
      url: locationUrl(connection.location),
      ...(body.target !== undefined && { target: body.target }),
      sealed: seal(ctx, { ...connection, folder: `tie-breaker-${ctx.clusterId}`, key: random(32) }),
    };
    const pair = [contender(peer.self, store), contender(partner, store)] as const;
    isTesting = true;
    const races = await proveStore(pair, store.id, addressOwners(ctx)).finally(async () => {
      await Promise.allSettled(pair.map(({ ask }) => ask({ op: 'close' })));
      isTesting = false;
    });
    if (isCancelled()) throw new TaskOrgError('aborted', 'the client has gone, so the tie-breaker stays as it was');
    await commitAndApply(api, WHAT, setTieBreaker.create(metaOf(api), { store }));
    await pollUntil(() => ['ready', 'unused'].includes(viewTieBreaker(peer).state), SETTLING);
    return { ...viewTieBreaker(peer), races };
  }

  async function remove(api: ApiContext): Promise<TieBreakerView> {
    expectOk(await driver.readCurrent(), WHAT);
    if (tieBreakerOf(peer.state()) === undefined) throw new TaskOrgError('not_found', 'no tie-breaker is set');
    await commitAndApply(api, WHAT, setTieBreaker.create(metaOf(api), { store: null }));
    await pollUntil(() => !isPaired(peer.consensus().membership), SETTLING);
    return viewTieBreaker(peer);
  }

  return {
    views: {
      problemFields: () =>
        peer.state().peers.size === 2 || tieBreakerOf(peer.state()) ? { tieBreaker: viewTieBreaker(peer) } : {},
      dependencies: () => {
        const store = peer.state().peers.size === 2 ? tieBreakerOf(peer.state()) : undefined;
        const server = store && serverOf(accessOf(ctx, store).location);
        return server ? [{ host: server.host, port: server.port, neededFor: 'takeover', what: WHAT }] : [];
      },
    },
    onRequest: (method, payload) => {
      if (method !== METHOD) return undefined;
      const { store, request } = readMessage(payload, checkRequest, 'malformed request', MAX_MESSAGE_BYTES);
      return askHere(store, request).then(encodeCbor);
    },
    routes: (app, api) => {
      const Tested = Type.Object({ ...TieBreakerView.properties, races: Type.Integer() });
      app.get(PATH, route('viewer', 'Show the tie-breaker', TieBreakerView), () => viewTieBreaker(peer));
      app.put(
        PATH,
        route('admin', 'Test a store and make it the tie-breaker', Tested, { body: SetBody }),
        ({ body, socket }) => set(api, body, () => socket.destroyed),
      );
      app.delete(PATH, route('admin', 'Stop using the tie-breaker', TieBreakerView), () => remove(api));
    },
  };
}

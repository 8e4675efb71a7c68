import { documentWorker } from '#adapters/worker/documents.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { encodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { whySpecUnsupported } from '#model/released/commands.ts';
import { checkValue } from '#model/schema-check.ts';
import { coerceValue } from '#model/schema-coerce.ts';
import { SECRET_KINDS } from '#model/task-secrets.ts';
import type { ApiContext } from '#services/api/context.ts';
import { withDefaultReplication } from '#services/api/default-replication.ts';
import { withDefaultRetention } from '#services/api/default-retention.ts';
import { storeValues } from '#features/applications/compose/service.ts';
import { shippedBy } from '#features/data/project-volumes/model.ts';
import { configOf } from '#features/network/service-network/core.ts';
import { admitSpec, decrypt, encrypt, secretValue } from '#features/applications/secrets/service.ts';
import { throwIssues } from '../configure/architecture.ts';
import type { Draft } from '../configure/draft.ts';
import { withQuickStart } from '../configure/link.ts';
import { addArchitecture, instancesOf } from '../core/architecture-commands.ts';
import { configureInstance } from '../core/instance-commands.ts';
import { mapVariants } from '../core/mapping.ts';
import { defineStrategy } from '../core/strategy-commands.ts';
import { ArchitectureDocument, StrategyDocument } from '../model/documents.ts';
import { entitiesWithFiles } from '../model/files.ts';
import { STRATEGY_LIMITS } from '../model/limits.ts';
import { architectures, type Configuration, dataSets, type Instance } from '../model/records.ts';
import { ConfigureRequest } from '../schemas.ts';
import type { strategyReaders } from '../worker.ts';
import { commit, current, findArchitecture } from './requests.ts';

// The requests that read documents. Loaded on first use, because it brings in the Compose loader.

/** A body is coerced first, because the spelling of its numbers would not reach the worker. */
const read = documentWorker<typeof strategyReaders>('strategies');

function documentOf(api: ApiContext, name: string): ArchitectureDocument {
  const { sealed } = findArchitecture(api.driver.peer.state(), name);
  return JSON.parse(decrypt(api.dataKeys, `architecture ${name}`, sealed).toString()) as ArchitectureDocument;
}

/** Checks the tasks against allow-lists and secrets, and encrypts their environment. */
async function admit(api: ApiContext, draft: Draft): Promise<Configuration> {
  const { values, warnings: _, ...configuration } = draft;
  const state = api.driver.peer.state();
  const stored = await storeValues(api, draft.name, { tasks: [], values }, true);
  const entities = draft.entities.map(({ path: _path, outputDocument: _output, document, ...entity }) => {
    const before = taskNamed(state, entity.spec.name)?.spec;
    const replicated = withDefaultReplication(api.driver.clusterView(), entity.spec, document, before);
    const spec = withQuickStart(withDefaultRetention(replicated, document));
    const files = SECRET_KINDS.flatMap((kind) => {
      const references = spec[`${kind}s`]?.map((one) => {
        const source = stored.get(`${kind}/${one.source}`);
        if (source === undefined) secretValue(state, api.dataKeys, kind, one.source);
        return source === undefined ? one : { ...(one.env === undefined && { target: one.source }), ...one, source };
      });
      return references ? [[`${kind}s`, references] as const] : [];
    });
    return { ...entity, spec: admitSpec(api, { ...spec, ...Object.fromEntries(files) }, { dryRun: true }) };
  });
  const { chain } = draft;
  const admit: typeof api.admit = (spec) => api.admit(spec, { isTemplate: true });
  return { ...configuration, entities, chain: chain && { ...chain, spec: mapVariants(chain.spec, admit) } };
}

async function admitAll(api: ApiContext, what: string, drafts: readonly Draft[]): Promise<Configuration[]> {
  const all = await Promise.all(drafts.map((draft) => admit(api, draft)));
  if (encodeCbor(all).length > STRATEGY_LIMITS.documentBytes)
    throw new TaskOrgError('invalid_input', `${what}: its tasks exceed ${STRATEGY_LIMITS.documentBytes / 1024} KiB`, {
      hint: 'move long values into a data set, a config or an image',
    });
  // Their names depend on their content, so no task sees them before the configuration is accepted.
  for (const { name, values } of drafts) await storeValues(api, name, { tasks: [], values }, false);
  return all;
}

export async function add(api: ApiContext, body: unknown): Promise<{ name: string; warnings: string[] }> {
  const { document, warnings, specs } = await read('architecture', coerceValue(ArchitectureDocument, body));
  const { name, description = '', parameters = {} } = document;
  const { seeds, issues } = shippedBy(entitiesWithFiles(document));
  throwIssues(`architecture ${name}`, issues);
  // The command carries the document encrypted, so the check of proposals cannot see its tasks.
  for (const spec of specs) {
    const reason = whySpecUnsupported(api.driver.peer.state(), spec);
    if (reason !== undefined) throw new TaskOrgError('refused', `architecture ${name}: ${reason}`);
  }
  await commit(api, `architecture ${name}`, addArchitecture, {
    name,
    description,
    kind: document.chain ? 'chain' : document.tasks ? 'tasks' : 'stack',
    parameters: Object.keys(parameters),
    sealed: encrypt(api.dataKeys, `architecture ${name}`, Buffer.from(JSON.stringify(document))),
    ...(seeds.length > 0 && { seeds }),
  });
  return { name, warnings: [...warnings, ...outdatedUsers(api, name)] };
}

/** An instance has its own copy of the tasks, which a replaced document does not change. */
function outdatedUsers(api: ApiContext, architecture: string): Set<string> {
  const warning = ({ name, strategy }: Instance): string =>
    strategy === null
      ? `instance ${name} keeps the earlier ${architecture} until you undeploy it and repeat task-org architecture configure`
      : `strategy ${strategy} keeps the earlier ${architecture} until you stop it and repeat task-org strategy define`;
  return new Set(instancesOf(api.driver.peer.state(), architecture).map(warning));
}

/** Returns the instance's name. */
export async function configure(api: ApiContext, architecture: string, body: unknown): Promise<string> {
  const request = coerceValue(ConfigureRequest, body ?? {}) as ConfigureRequest;
  throwIssues('the request', checkValue(ConfigureRequest, request));
  const state = await current(api);
  const { name = architecture, parameters: given = {} } = request;
  const around = { auxiliaries: new Map(), hasServiceNetwork: configOf(state).range !== undefined };
  const draft = await read('instance', [documentOf(api, architecture), { name, given, at: 'parameters' }, around]);
  const [configuration] = await admitAll(api, `instance ${name}`, [draft]);
  await commit(api, `instance ${name}`, configureInstance, configuration as Configuration);
  return name;
}

/** Returns the strategy's name. */
export async function define(api: ApiContext, body: unknown): Promise<string> {
  const state = await current(api);
  const input = {
    body: coerceValue(StrategyDocument, body),
    architectures: [...architectures.all(state).keys()],
    hasServiceNetwork: configOf(state).range !== undefined,
  };
  const { definition, drafts } = await read('strategy', input, {
    documentOf: (name) => documentOf(api, name),
    hasDataSet: (architecture, name) => dataSets.get(state, `${architecture}.${name}`) !== undefined,
  });
  const what = `strategy ${definition.name}`;
  await commit(api, what, defineStrategy, { definition, configurations: await admitAll(api, what, drafts) });
  return definition.name;
}

import { pacer } from '#driver/pacer.ts';
import { TaskOrgError } from '#model/errors.ts';
import { referencesOf, SECRET_KINDS } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { sealSpec, secretValue, storeSecret } from '#features/applications/secrets/service.ts';
import type { DeployRequest } from '../schemas.ts';
import { withJoinedTask } from './joined-container.ts';
import { withServiceImage } from './service-images.ts';
import { taskNamed } from '#core/state/task-named.ts';

/**
 * Stores the stack's own secrets and configs, and returns their stored names by `KIND/NAME`. A name depends on the value, so storing
 * a new one affects no running task, and a changed value is a changed spec.
 */
export async function storeValues(
  api: ApiContext,
  stack: string,
  { values = [] }: DeployRequest,
  dryRun: boolean,
): Promise<Map<string, string>> {
  const names = new Map<string, string>();
  for (const { kind, name, data } of values)
    names.set(`${kind}/${name}`, (await storeSecret(api, kind, { name, data, stack, versioned: true, dryRun })).name);
  return names;
}

/** `names` maps `KIND/NAME` to the name under which a value is stored. The paths in the container stay the same. */
export function withStoredNames(spec: TaskSpec, names: ReadonlyMap<string, string>): TaskSpec {
  const versioned = { ...spec };
  for (const kind of SECRET_KINDS) {
    const references = spec[`${kind}s`]?.map((one) => ({
      ...(one.env === undefined && { target: one.source }),
      ...one,
      source: names.get(`${kind}/${one.source}`) ?? one.source,
    }));
    if (references) versioned[`${kind}s`] = references;
  }
  const stored = (name: string): string => names.get(`secret/${name}`) ?? name;
  if (spec.shares)
    versioned.shares = spec.shares.map((one) => (one.password ? { ...one, password: stored(one.password) } : one));
  return versioned;
}

/** The specs as they would be stored. Changes nothing. */
export async function resolveSpecs(api: ApiContext, stack: string, request: DeployRequest): Promise<TaskSpec[]> {
  const names = await storeValues(api, stack, request, true);
  const state = api.driver.peer.state();
  const admit = (spec: TaskSpec): TaskSpec => {
    // Throws for an external one that does not exist.
    for (const { kind, source } of referencesOf(spec))
      if (!names.has(`${kind}/${source}`)) secretValue(state, api.dataKeys, kind, source);
    return sealSpec(api, withStoredNames(spec, names));
  };
  const [specs, pace] = [[] as TaskSpec[], pacer()];
  for (const document of request.tasks) {
    specs.push(withJoinedTask(state, parseTask({ ...api, admit }, document), request.dryRun === true));
    await pace();
  }
  api.permit?.(specs, [], request.values);
  for (const spec of specs) await api.verify(spec);
  const imageIds = new Map(Object.entries(request.imageIds ?? {}));
  for (const name of imageIds.keys())
    if (!specs.some(({ service, runtime }) => service === name && runtime === 'docker'))
      throw new TaskOrgError('invalid_input', `imageIds: ${name} is not a container among the services to deploy`);
  return Promise.all(
    specs.map((spec) => {
      const { service = '' } = spec;
      const deployed = taskNamed(state, spec.name)?.spec;
      const id = imageIds.get(service);
      if (id !== undefined) return api.images.resolve(spec, deployed, id);
      const followsTag = request.followTags?.includes(service);
      return withServiceImage(api, spec, deployed, { followsTag, reusesBuild: request.reuseBuilds });
    }),
  );
}

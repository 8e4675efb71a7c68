import { pacer } from '#driver/pacer.ts';
import { TaskOrgError } from '#model/errors.ts';
import { releasePins } from '#model/image-pin.ts';
import { referencesOf, SECRET_KINDS } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { presentPins } from '#services/api/present-pins.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { sealSpec, secretValue, storeSecret } from '#features/applications/secrets/service.ts';
import { revisionsOf } from '../core/revisions.ts';
import type { DeployRequest } from '../schemas.ts';
import { withJoinedTask } from './joined-container.ts';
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

/**
 * After `down`, the images that ran count where the tag is no guide: it names a version that was rolled back, or a build that
 * cannot be repeated and may have lost its tag with its machine.
 */
async function beforeRemoval(api: ApiContext, spec: TaskSpec, request: DeployRequest): Promise<TaskSpec | undefined> {
  const [last] = revisionsOf(api.driver.peer.state(), spec.stack ?? '');
  const { pins = [] } = last?.pins?.find(({ task, tag }) => task === spec.name && tag === spec.image) ?? {};
  const counts = pins.some(({ held, repoDigest }) => held || (request.reuseBuilds && !repoDigest));
  const imagePins = counts ? await presentPins(api, spec, pins) : [];
  return imagePins.length > 0 ? { ...spec, imagePins } : undefined;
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
    specs.map(async (spec) => {
      const { service = '' } = spec;
      const before = taskNamed(state, spec.name)?.spec ?? (await beforeRemoval(api, spec, request));
      const pins = request.followTags?.includes(service) ? before?.imagePins : undefined;
      const released = before && pins && { ...before, imagePins: releasePins(pins) };
      return api.images.resolve(spec, released ?? before, imageIds.get(service));
    }),
  );
}

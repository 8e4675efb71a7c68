import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { printWarnings } from '#terminal/output.ts';
import type { Project } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import { imageOf } from '../translate/names.ts';
import { replicasOf } from '../translate/service.ts';
import { pullServices, refreshIntervalMs } from './pull.ts';
import type { UpFlags } from './up-flags.ts';
import { buildForPeer } from './upload-images.ts';

// Which images `up` and `run` pull or build first.

type Flags = Pick<UpFlags, 'build' | 'pull' | 'quietPull'>;
type Need = Pick<DeployView['steps'][number], 'service' | 'hasImage'>;

export interface ImagePlan {
  /** Policies by service. */
  readonly pulls: ReadonlyMap<string, string>;
  readonly builds: readonly string[];
  /** Missing, and neither to be pulled nor built. */
  readonly unavailable: readonly string[];
}

export function planImages({ services }: Pick<Project, 'services'>, needs: readonly Need[], flags: Flags): ImagePlan {
  const plan = { pulls: new Map<string, string>(), builds: [] as string[], unavailable: [] as string[] };
  for (const { service, hasImage } of needs) {
    const { image, build, pull_policy } = services.get(service) ?? {};
    const policy = (flags.pull === 'policy' ? undefined : flags.pull) ?? pull_policy ?? 'missing';
    const isPulled = image !== undefined && (policy === 'always' || refreshIntervalMs(policy) !== undefined);
    if (build && (flags.build ?? (policy === 'build' || (!hasImage && !isPulled)))) plan.builds.push(service);
    else if (isPulled) plan.pulls.set(service, policy);
    else if (services.has(service) && policy === 'never' && !hasImage) plan.unavailable.push(service);
  }
  return plan;
}

export function expectAvailable(project: Project, [service]: ImagePlan['unavailable']): void {
  if (service !== undefined)
    throw new TaskOrgError(
      'image_missing',
      `no machine has the image ${imageOf(project, service)} of ${service}, and its pull policy is never`,
      { hint: 'docker load it on any machine, or add --pull missing; nothing was deployed' },
    );
}

/**
 * The services whose missing images are pulled before anything changes, so that a wrong name changes nothing, as under Docker. If only one
 * service changes, or the file chooses its machines, the machine that needs the image pulls it.
 */
export function missingImages(
  { services }: Pick<Project, 'services'>,
  steps: DeployView['steps'],
  plan: ImagePlan,
): string[] {
  const changes = steps.filter(({ action }) => action !== 'unchanged');
  if (changes.length < 2) return [];
  return changes.flatMap(({ service: name, hasImage, action }) => {
    const service = services.get(name);
    if (service === undefined || hasImage || action === 'remove' || service.build || plan.pulls.has(name)) return [];
    const isPlaced = service.platform !== undefined || service.deploy?.placement?.constraints !== undefined;
    return isPlaced || replicasOf(service) === 0 ? [] : name;
  });
}

/** Throws if a registry does not supply one of them. A client or a cluster that may not pull leaves it to the machines. */
export async function pullMissingImages(
  client: ApiClient,
  project: Project,
  steps: DeployView['steps'],
  flags: Flags,
): Promise<void> {
  const names = missingImages(project, steps, planImages(project, steps, flags));
  const policies = new Map(names.map((name) => [name, 'missing']));
  const failures = await pullServices(client, project, policies, flags.quietPull).catch((error: unknown) =>
    hasCode(error, 'forbidden') ? [] : Promise.reject(error),
  );
  for (const [service, { code, message, hint }] of failures)
    if (code === 'image_missing')
      throw new TaskOrgError(code, `${service}: ${message}; nothing was deployed`, hint === undefined ? {} : { hint });
}

/** Returns the services whose images it built, and whether any tag may have moved. */
export async function provideImages(
  client: ApiClient,
  project: Project,
  needs: readonly Need[],
  flags: Flags,
): Promise<{ built: readonly string[]; mayHaveChanged: boolean }> {
  const { pulls, builds, unavailable } = planImages(project, needs, flags);
  expectAvailable(project, unavailable);
  const built = [...builds];
  for (const [service, error] of await pullServices(client, project, pulls, flags.quietPull)) {
    if (!project.services.get(service)?.build || flags.build === false)
      throw new TaskOrgError(error.code, `${service}: ${error.message}; nothing was deployed`, {
        hint: error.hint ?? 'to use the image that the cluster has, add --pull missing',
      });
    printWarnings([`${service}: ${error.message}`]);
    if (needs.some((need) => need.service === service && !need.hasImage)) built.push(service);
  }
  await buildForPeer(client, project, built);
  return { built, mayHaveChanged: built.length + pulls.size > 0 };
}

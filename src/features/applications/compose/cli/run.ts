import { randomBytes } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { isReproducible } from '#model/task-mounts.ts';
import { print } from '#terminal/output.ts';
import { deliverMounts } from '#features/data/project-volumes/client.ts';
import { type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { RunRequest, RunView } from '../run-schemas.ts';
import type { DeployView } from '../schemas.ts';
import { taskNameOf } from '../translate/names.ts';
import { projectValues } from '../translate/values.ts';
import { planBinds } from './bind-plan.ts';
import { provideImages } from './images-for-up.ts';
import { stackRoute } from './project.ts';
import { whileNoMaster } from './retry.ts';
import { oneOffDocument, overrideService, type RunFlags } from './run-document.ts';
import { attachToRun, untilStarted } from './run-session.ts';
import { findExistingData } from './up-engine.ts';
import { confirmUp } from './up-flags.ts';
import { type Prepared, prepare, readBytes } from './up-prepare.ts';
import { up } from './up.ts';
import { printAllWarnings } from './up-plan.ts';
import { guardOtherStack } from './other-file.ts';

export async function run(
  client: ApiClient,
  options: LoadOptions,
  service: string,
  words: readonly string[],
  flags: RunFlags,
): Promise<void> {
  const suffix = randomBytes(6).toString('hex');
  const tty = flags.tty && !flags.detach && process.stdin.isTTY === true && process.stdout.isTTY === true;
  const dependencies = [...loadProject({ ...options, services: [service] }).services.keys()].filter(
    (name) => name !== service,
  );
  const plan = async () => {
    const alone = { deps: false };
    const own = await prepare(client, options, [service], alone, (project) =>
      overrideService(project, project.services.get(service) ?? {}, words, flags),
    );
    const name = flags.name ?? `${taskNameOf(own.project.name, service).slice(0, 46)}-run-${suffix}`;
    const { document = {} } = own.whole.tasks.find(({ spec }) => spec.service === service) ?? {};
    const task = oneOffDocument(document, own.project.services.get(service) ?? {}, { ...flags, name, tty });
    // A tool in a profile must not regroup the services that it shares a volume with.
    const isEnabled = loadProject(options).services.size > 0;
    const usual = isEnabled ? await prepare(client, options, [], alone).catch(() => undefined) : undefined;
    const holder = (usual && holderIn(usual, own, service, task)) ?? holderIn(own, own, service, task);
    const values = [...(holder?.values ?? []), ...(own.request.values ?? [])];
    const request: RunRequest = {
      id: `run-${suffix}`,
      task,
      holder: holder?.document,
      values: [...new Map(values.map((value) => [`${value.kind}/${value.name}`, value])).values()],
      attached: !flags.detach,
    };
    return { own, name, holder, request };
  };
  const first = await plan();
  const { project } = first.own;
  const route = `${stackRoute(project.name)}/runs`;
  const send = (request: RunRequest): Promise<RunView> => whileNoMaster(() => client.json('POST', route, request));
  printAllWarnings(project.diagnostics.warnings);
  await guardOtherStack(client, project, flags);
  // A refusal should come before dependencies are started and images are built.
  const { hasImage } = await send({ ...first.request, dryRun: true });
  // A one-off task gets no second machine, so a missing image is pulled first, by any machine that reaches its registry.
  const { build, pull_policy } = project.services.get(service) ?? {};
  const isMissing = !hasImage && !build && ![flags.pull, pull_policy].includes('never');
  await provideImages(client, project, [{ service, hasImage }], isMissing ? { ...flags, pull: 'always' } : flags);
  const startsDependencies = flags.deps && dependencies.length > 0;
  if (startsDependencies) await up(client, options, dependencies, { ...flags, detach: true, dependenciesOf: service });
  const { own, name, holder, request } = startsDependencies ? await plan() : first;
  const { usesHolder } = await send({ ...request, dryRun: true });
  const copies = own.wholePlan.holdings.filter(
    ({ task, isData }) => !isData && task === taskNameOf(project.name, service),
  );
  const holdings = [...copies, ...(usesHolder ? (holder?.holdings ?? []) : [])];
  if (usesHolder) await settleData(client, { ...own, draft: { ...own.draft, holdings } }, options, flags);
  const binds = await planBinds(client, { ...own.wholePlan, holdings });
  await whileNoMaster(() => deliverMounts(client, binds.delivered));
  await binds.record();
  const documents = { task: binds.withKeptSeeds(request.task), holder: binds.withKeptSeeds(request.holder) };
  const { hold, warnings } = await send({ ...request, ...documents });
  printAllWarnings(warnings);
  const target = { client, route: `${route}/${request.id}`, id: request.id, name, hold, quietPull: flags.quietPull };
  if (!flags.detach) return await attachToRun(target, { tty, interactive: flags.interactive });
  const { state, exitCode, message } = await untilStarted(target);
  if (state === 'ended' && exitCode === undefined)
    throw new TaskOrgError('runtime_failed', `${name} did not start: ${message}`);
  print(name);
}

/** Makes the choice that `up` would make. Otherwise the command could create empty data, which `up` would then use. */
async function settleData(
  client: ApiClient,
  { project, draft, request }: Prepared,
  options: LoadOptions,
  flags: RunFlags,
): Promise<void> {
  const plan = await whileNoMaster(() =>
    client.json<DeployView>('PUT', stackRoute(project.name), { ...request, dryRun: true }),
  ).catch((error: unknown) => {
    // A deployment has obstacles that a one-off task does not have, such as another one on the same volumes.
    if (!hasCode(error, 'refused', 'name_in_use')) throw error;
  });
  if (plan === undefined) return;
  if (plan.blocked) throw new TaskOrgError('refused', plan.blocked);
  const deployment = { project, draft, plan, imports: [], withheld: [], isNamed: Boolean(options.name) };
  const existing = await findExistingData(client, deployment, flags);
  if (existing.leavesData) await confirmUp('Run without that data?', flags);
  await existing.importVolumes();
}

/** The task of `plan` that has all data volumes of the one-off task, with what its deployment needs. */
function holderIn(
  { project, whole, wholePlan }: Prepared,
  own: Prepared,
  service: string,
  task: Record<string, unknown>,
) {
  const paths = (task.volumes as readonly { readonly path: string }[]).map(({ path }) => path);
  const volumes = (own.wholePlan.fields.get(service)?.volumes ?? []).filter(
    (volume) => paths.includes(volume.path) && !isReproducible(volume),
  );
  const holdingsOf = (name: string) => wholePlan.holdings.filter((one) => one.task === name);
  const found = whole.tasks.find(({ spec }) =>
    volumes.every(({ name }) => holdingsOf(spec.name).some(({ volume }) => volume === name)),
  );
  if (volumes.length === 0 || found === undefined) return undefined;
  const services = new Map([...project.services].filter(([name]) => name === found.spec.service));
  const values = projectValues({ ...project, services }, readBytes, 'error');
  return { document: found.document, holdings: holdingsOf(found.spec.name), values };
}

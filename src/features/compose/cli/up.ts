import { existsSync, readFileSync, statSync } from 'node:fs';
import type { ApiClient } from '../../../client/api-client.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { allowLine, requiredGrants } from '../../../model/host-access.ts';
import { confirm } from '../../../terminal/confirm.ts';
import { note, print, printError, printTable, printWarnings } from '../../../terminal/output.ts';
import { abandonedBinds, deliverMounts, mountConflicts, prepareMounts, projectVolumes } from '../../mounts/client.ts';
import { type LoadOptions, loadProject, type Project } from '../loader/load-project.ts';
import type { DeployRequest, DeployView } from '../schemas.ts';
import { setProjectReplication } from '../translate/replication.ts';
import { type StackDraft, serviceMounts, translateProject } from '../translate/stack.ts';
import { projectValues } from '../translate/values.ts';
import { buildImages } from './build.ts';
import { showLogs } from './logs.ts';
import { stackRoute } from './project.ts';
import { waitForStack } from './wait.ts';

export interface UpFlags {
  readonly detach?: boolean;
  readonly wait?: boolean;
  readonly waitTimeout?: number;
  readonly dryRun?: boolean;
  /** Undefined: only missing images. */
  readonly build?: boolean;
  readonly forceRecreate?: boolean;
  readonly removeOrphans?: boolean;
  readonly importVolumes?: boolean;
  readonly replication?: 'sync' | 'none';
  readonly yes?: boolean;
  readonly format?: string;
}

/** `abandoned`: the data that this deployment would leave behind. */
type Preview = DeployView & { readonly abandoned?: string };

/** A long list is not cut short: no ignored key may go unmentioned. */
export function printAllWarnings(warnings: Iterable<string>): void {
  for (const warning of warnings) printWarnings([warning]);
}

const readBytes = (path: string): Uint8Array | undefined =>
  existsSync(path) && !statSync(path).isDirectory() ? readFileSync(path) : undefined;

/** Groups depend on the whole project, so it is translated whole even if only some services are deployed. */
async function prepare(options: LoadOptions, named: readonly string[], flags: UpFlags) {
  const selected = loadProject({ ...options, services: named });
  const project =
    named.length === 0
      ? selected
      : loadProject({ ...options, services: [...named, ...loadProject(options).services.keys()] });
  setProjectReplication(project, flags.replication);
  const mountPlan = await prepareMounts(project, serviceMounts(project));
  const whole = translateProject(project, mountPlan);
  const groups = [...selected.services.keys()].flatMap((name) => mountPlan.fields.get(name)?.group ?? []);
  const tasks = whole.tasks.filter(
    ({ spec }) => selected.services.has(spec.service ?? '') || groups.includes(spec.name),
  );
  const holdings = mountPlan.holdings.filter(({ task }) => tasks.some(({ spec }) => spec.name === task));
  const draft = { tasks, holdings, mounts: whole.mounts.filter(({ service }) => selected.services.has(service)) };
  const request: DeployRequest = {
    tasks: tasks.map(({ document }) => document),
    services: [...project.allServices.keys()],
    values: projectValues({ ...project, services: selected.services }, readBytes, flags.dryRun ? 'warn' : 'error'),
    source: project.files.join(),
    recreate: flags.forceRecreate === true,
    removeOrphans: flags.removeOrphans === true,
  };
  printAllWarnings(project.diagnostics.warnings);
  return { project, draft, request, wholePlan: mountPlan, mountPlan: { ...mountPlan, holdings } };
}

export async function up(
  client: ApiClient,
  options: LoadOptions,
  named: readonly string[],
  flags: UpFlags,
): Promise<void> {
  const { project, draft, request, wholePlan, mountPlan } = await prepare(options, named, flags);
  const send = (dryRun: boolean): Promise<DeployView> =>
    client.json('PUT', stackRoute(project.name), { ...request, dryRun });
  const preview = async (): Promise<Preview> => {
    const plan = await send(true);
    const mayAbandon =
      !flags.yes &&
      plan.steps.some(({ action }) => action !== 'unchanged') &&
      mountPlan.holdings.some(({ path, isData }) => path && isData);
    const abandoned = mayAbandon && abandonedBinds(wholePlan, await projectVolumes(client, project.name));
    return { ...plan, ...(abandoned && { abandoned }) };
  };
  if (flags.dryRun) {
    const plan = await preview().catch((error: unknown) => offlinePlan(error, project, draft));
    return printPlan(plan, draft, servicesToBuild(project, plan, flags), flags);
  }
  // A refusal should come before minutes of building and uploading.
  const plan = await preview();
  if (plan.blocked) throw new TaskOrgError('refused', plan.blocked);
  if (plan.abandoned) {
    printWarnings([plan.abandoned]);
    await confirm('Deploy without that data?', flags.yes);
  }
  const builds = servicesToBuild(project, plan, flags);
  await buildImages(project, builds);
  if (
    builds.length > 0 &&
    (await send(true)).steps.some(({ service, hasImage }) => builds.includes(service) && !hasImage)
  )
    throw new TaskOrgError(
      'image_missing',
      'the images were built on an engine outside the cluster; nothing was deployed',
      {
        hint: 'run this on a machine of the cluster, or point DOCKER_HOST at one',
      },
    );
  await deliverMounts(client, mountPlan, { importVolumes: flags.importVolumes, progress: note });
  const result = await send(false);
  printAllWarnings(result.warnings);
  if (flags.format === 'json') print(JSON.stringify(result));
  else for (const step of result.steps) print(`${step.task} ${describeAction(step)}`);
  const timeoutMs = flags.waitTimeout === undefined ? undefined : flags.waitTimeout * 1000;
  await waitForStack(
    client,
    project.name,
    draft.tasks.map(({ spec }) => spec.name),
    { healthy: flags.wait === true, timeoutMs, steps: result.steps },
  );
  printAllWarnings(await mountConflicts(client, mountPlan));
  if (!flags.detach && !flags.wait) await attach(client, project, named);
}

const describeAction = ({ action, fields }: DeployView['steps'][number]): string =>
  fields.length === 0 ? action : `${action} (${fields.join(', ')})`;

const servicesToBuild = ({ services }: Project, { steps }: DeployView, flags: UpFlags): string[] =>
  steps.flatMap(({ service, hasImage }) => {
    const { build, pull_policy } = services.get(service) ?? {};
    return build && (flags.build ?? (!hasImage || pull_policy === 'build')) ? service : [];
  });

function offlinePlan(error: unknown, { name }: Project, { tasks }: StackDraft): DeployView {
  if (!(error instanceof TaskOrgError) || error.code !== 'unreachable') throw error;
  const steps = tasks.map(({ spec }) => ({
    task: spec.name,
    service: spec.service ?? '',
    action: 'create',
    fields: [],
    revision: 0,
    hasImage: false,
  }));
  return { name, changed: false, steps, warnings: [`${error.message}; this is the plan for an empty cluster`] };
}

function printPlan(plan: Preview, { tasks, mounts }: StackDraft, builds: readonly string[], flags: UpFlags): void {
  const allow = [...new Set(tasks.flatMap(({ spec }) => requiredGrants(spec)))];
  printAllWarnings(plan.warnings.concat(plan.blocked ?? [], plan.abandoned ?? []));
  if (flags.format === 'json') {
    print(JSON.stringify({ ...plan, mounts, builds, allow }));
    return;
  }
  printTable(
    [
      { title: 'SERVICE', value: ({ service }) => service || '(shared volumes)' },
      { title: 'TASK', value: ({ task }) => task },
      { title: 'ACTION', value: (step) => `${builds.includes(step.service) ? 'build, ' : ''}${describeAction(step)}` },
    ],
    plan.steps,
  );
  if (mounts.length > 0) {
    print('');
    printTable(
      [
        { title: 'SERVICE', value: ({ service }) => service },
        { title: 'MOUNT', value: ({ target }) => target },
        { title: 'SURVIVES A LOST MACHINE', value: ({ survives, reason }) => `${survives ? 'yes' : 'NO'}: ${reason}` },
      ],
      mounts,
    );
  }
  if (allow.length > 0)
    print(`\nMachines that run this project need this line in their configuration file:\n${allowLine(allow)}`);
}

/** As in Docker: shows the logs, and Ctrl-C stops the services. */
async function attach(client: ApiClient, { name, services }: Project, named: readonly string[]): Promise<void> {
  const attached = (named.length > 0 ? named : [...services.keys()]).filter(
    (service) => services.get(service)?.attach !== false,
  );
  if (attached.length === 0) return;
  note('Ctrl-C stops the services; up -d leaves them running.');
  process.once('SIGINT', () => {
    note('stopping');
    process.exitCode = 130;
    client
      .json('POST', `${stackRoute(name)}/stop`, { services: named })
      .catch((error: unknown) => process.exit(printError(error)));
  });
  await showLogs(client, name, attached, { follow: true, tail: 100 });
}

import { existsSync, readFileSync, statSync } from 'node:fs';
import type { ApiClient } from '../../../client/api-client.ts';
import { deployedTasksOf, prepareMounts } from '../../mounts/client.ts';
import { type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { DeployRequest } from '../schemas.ts';
import { remainingTasks } from '../translate/groups.ts';
import { setProjectReplication } from '../translate/replication.ts';
import { serviceMounts, translateProject } from '../translate/stack.ts';
import { projectValues } from '../translate/values.ts';
import { expectBackedUp, planImports, withImportedBinds } from './import-binds.ts';
import type { UpFlags } from './up-flags.ts';
import { printAllWarnings } from './up-plan.ts';

const readBytes = (path: string): Uint8Array | undefined =>
  existsSync(path) && !statSync(path).isDirectory() ? readFileSync(path) : undefined;

/** Groups depend on the whole project, so it is translated whole even if only some services are deployed. */
export async function prepare(client: ApiClient, options: LoadOptions, named: readonly string[], flags: UpFlags) {
  const selected = loadProject({ ...options, services: named });
  const loaded =
    named.length === 0
      ? selected
      : loadProject({ ...options, services: [...named, ...loadProject(options).services.keys()] });
  setProjectReplication(loaded, flags.replication);
  const current = await withImportedBinds(client, loaded);
  const imports = flags.importBinds ? await planImports(client, current, [...selected.services.keys()], flags) : [];
  const project = { ...current, importedBinds: [...(current.importedBinds ?? []), ...imports.map(({ path }) => path)] };
  const services = serviceMounts(project);
  const deployed = remainingTasks(project, await deployedTasksOf(client, project.name), flags.removeOrphans);
  const mountPlan = await prepareMounts({ ...project, deployed }, services);
  const whole = translateProject(project, mountPlan);
  expectBackedUp(whole, imports);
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
    ...(flags.bindsOn !== undefined && { bindsOn: flags.bindsOn }),
  };
  printAllWarnings(project.diagnostics.warnings);
  return { project, draft, request, imports, wholePlan: mountPlan, mountPlan: { ...mountPlan, holdings } };
}

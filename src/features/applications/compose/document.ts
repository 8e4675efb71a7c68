import { resolve } from 'node:path';
import { type DeployedTask, type MountPlan, planMounts } from '#features/data/project-volumes/document.ts';
import { type LoadOptions, loadProject, type Project } from './loader/load-project.ts';
import type { StackNetwork } from './model.ts';
import type { ComposeText, StackValue } from './schemas.ts';
import { remainingTasks } from './translate/groups.ts';
import { pathsToImport } from './translate/mount-kinds.ts';
import { isProjectFile } from './translate/mounts.ts';
import { refuseMissingNetworks } from './translate/docker-networks.ts';
import { networksToSettle, settleNetwork } from './translate/network-kinds.ts';
import { setProjectReplication } from './translate/replication.ts';
import { type StackDraft, serviceMounts, translateProject } from './translate/stack.ts';
import { projectValues } from './translate/values.ts';

export { Diagnostics, unlessInvalid } from './loader/diagnostics.ts';
export { parseEnvFile } from './loader/env-file.ts';
export { taskNameOf } from './translate/names.ts';

/** About what one request may hold as task documents. */
export const MAX_EXPANDED_SIZE = 1024 * 1024;

export interface TextStack extends StackDraft {
  readonly name: string;
  readonly services: string[];
  readonly values: StackValue[];
  readonly warnings: string[];
  readonly unsetVariables: ReadonlyMap<string, string>;
}

export function textOptions({ compose, env, name, profiles }: ComposeText): LoadOptions {
  const files = new Map([
    ['/compose.yaml', compose],
    ['/.env', env],
  ]);
  const readFile = (path: string): string | undefined => files.get(resolve(path));
  return { cwd: '/', environment: {}, readFile, name, profiles, maxSize: MAX_EXPANDED_SIZE };
}

/** A stack from Compose text alone. Pure: it reads neither this machine's files nor its environment. Throws invalid_input. */
export function stackFromText(
  text: ComposeText,
  deployedIn: (stack: string) => readonly DeployedTask[] = () => [],
  networkOf: (stack: string, name: string) => StackNetwork | undefined = () => undefined,
): TextStack {
  const options = textOptions(text);
  const project = loadProject(options);
  const { diagnostics } = project;
  const message = 'needs the project directory; run task-org compose up there';
  const imports = pathsToImport(project);
  for (const service of project.services.values()) {
    if (service.build) diagnostics[service.image ? 'warn' : 'error'](diagnostics.locate(service, 'build'), message);
    for (const mount of service.volumes ?? [])
      if (
        mount.type === 'bind' &&
        (isProjectFile(project, mount.source ?? '') || imports.includes(resolve(mount.source ?? '')))
      )
        diagnostics.error(diagnostics.locate(mount), message);
  }
  setProjectReplication(project, text.replication);
  const deployed = remainingTasks(project, deployedIn(project.name), text.removeOrphans);
  const planned = () => planMounts({ ...project, deployed }, serviceMounts(project));
  return textStack(project, (network) => networkOf(project.name, network), planned, options.readFile);
}

/** The steps that need no folder. `planned` runs once the networks are settled. */
export function textStack<P extends MountPlan>(
  project: Project,
  networkOf: (name: string) => StackNetwork | undefined,
  planned: () => P,
  readBytes: (path: string) => Uint8Array | string | undefined,
): TextStack & { readonly plan: P } {
  const { diagnostics } = project;
  refuseMissingNetworks(project, (network) => networkOf(network)?.exists ?? true);
  for (const network of networksToSettle(project)) settleNetwork(project, network, networkOf(network.name ?? ''));
  const plan = planned();
  const draft = translateProject(project, plan);
  const values = projectValues(project, readBytes, 'error');
  return {
    ...draft,
    plan,
    name: project.name,
    services: [...project.allServices.keys()],
    values,
    warnings: [...diagnostics.warnings],
    unsetVariables: diagnostics.unsetVariables,
  };
}

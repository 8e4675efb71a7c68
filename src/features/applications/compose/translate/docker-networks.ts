import { TaskOrgError } from '#model/errors.ts';
import type { DockerNetworksView } from '#features/network/service-network/schemas.ts';
import type { Project } from '../loader/load-project.ts';
import { taskNameOf } from './names.ts';

export interface ClusterNetwork {
  readonly name: string;
  readonly tasks: readonly { readonly name: string; readonly dockerOn?: string }[];
}

/** Joins these networks to Docker's networks of the same names on `machine`. A `dockerOn` in the file wins. */
export function joinDockerNetworks({ model }: Project, machine: string, names: readonly string[]): void {
  for (const [key, network] of Object.entries(model.networks ?? {}))
    if (names.includes(network.name ?? key))
      network['x-task-org'] = { ...network['x-task-org'], dockerOn: network['x-task-org']?.dockerOn ?? machine };
}

/**
 * Decides whether an external network is Docker's or the cluster's. It is Docker's if tasks have joined it already, or if
 * only Docker has it. A network of the cluster stays unchanged, and so does a project that is deployed in it.
 */
export function resolveExternalNetworks(
  project: Project,
  cluster: readonly ClusterNetwork[],
  docker: DockerNetworksView | undefined,
): void {
  const { model, diagnostics, allServices } = project;
  const taskNames = [...allServices.keys()].map((service) => taskNameOf(project.name, service));
  for (const [key, network] of Object.entries(model.networks ?? {})) {
    const { external, name = key } = network;
    if (!external || network['x-task-org']?.dockerOn !== undefined || docker?.lan?.includes(name)) continue;
    const known = cluster.find((one) => one.name === name);
    const local = docker?.networks.includes(name) ? docker.machine : undefined;
    const own = known?.tasks.filter((task) => taskNames.includes(task.name)) ?? [];
    const joined = (own.length > 0 ? own : (known?.tasks ?? [])).flatMap(({ dockerOn }) => dockerOn ?? []);
    const machine = known === undefined ? local : (joined.find((one) => one === local) ?? joined[0]);
    if (machine !== undefined) joinDockerNetworks(project, machine, [name]);
    if (local !== undefined && machine !== local)
      diagnostics.warn(
        diagnostics.locate(network, 'external'),
        `Docker's network ${name} on ${local} is not the cluster's network of that name; to join it, give the network x-task-org: {dockerOn: ${local}}, or false to hide this warning`,
      );
  }
  refuseMissingNetworks(project, (name) => docker?.lan?.includes(name) || cluster.some((one) => one.name === name));
}

/** As in Docker. It is no mistake in the files, so a commit is tried again once another stack has created the network. */
export function refuseMissingNetworks({ model, diagnostics }: Project, exists: (name: string) => boolean): void {
  for (const [key, network] of Object.entries(model.networks ?? {})) {
    const { external, name = key } = network;
    if (external && !exists(name) && !network['x-task-org']?.dockerOn)
      throw new TaskOrgError(
        'refused',
        `${diagnostics.locate(network, 'external')()}: the network ${name} does not exist`,
        {
          hint: `check the name with task-org network ls, or run task-org network create ${name}`,
        },
      );
  }
}

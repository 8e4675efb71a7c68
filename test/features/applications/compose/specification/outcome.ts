import { relative } from 'node:path';
import { withContainerOptions } from '#adapters/docker/container-options.ts';
import { containerBody } from '#adapters/docker/container-spec.ts';
import { localVolumeMounts } from '#adapters/docker/local-volumes.ts';
import { withSelinuxLabels } from '#adapters/docker/shared-mounts.ts';
import { buildArguments } from '#features/applications/compose/cli/build.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { projectValues } from '#features/applications/compose/translate/values.ts';
import { clusterId, nodeId, taskId } from '#model/ids.ts';
import { load } from '../project.ts';

const OWNER = { clusterId: clusterId('cluster'), nodeId: nodeId('node') };

/** The other files of the project. */
const FILES: Readonly<Record<string, string>> = {
  '.env': 'TOKEN=from-variable',
  'app.env': 'A="quoted"',
  'app.labels': 'tier=front',
  'base.yaml': 'services: {plain: {user: base}}',
  'key.txt': 'from-file',
  'profile.json': '{ "defaultAction": "SCMP_ACT_ALLOW" }',
  'other/web.yaml': 'services: {web: {image: a, user: $WHO, env_file: app.env}}',
  'who.env': 'WHO=included',
};

/** What a project in /shop makes of its service `web`, on an engine with SELinux. Throws invalid_input. */
export function outcomeOf(model: object) {
  const project = load({ ...FILES, 'compose.yaml': JSON.stringify(model) });
  const { tasks, holdings } = translateProject(project);
  const spec = tasks.map((task) => task.spec).find(({ service }) => service === 'web');
  if (spec === undefined) throw new Error('the example has no service web');
  const replica = {
    taskId: taskId('t'),
    slot: 0,
    generation: { epoch: 0, g: 1 },
    specVersion: 1,
    spec,
    exclusive: false,
  };
  const body = containerBody(OWNER, replica, spec.cpuset?.join());
  (body.HostConfig as { Mounts: object[] }).Mounts.push(...localVolumeMounts(OWNER, spec));
  const { HostConfig: host, ...config } = withSelinuxLabels(withContainerOptions(body, spec), replica);
  const values = projectValues(project, (path) => FILES[relative('/shop', path)], 'error');
  return {
    config,
    host,
    spec,
    volumes: holdings,
    buildFlags: buildArguments(project, 'web'),
    values: values.map(({ name, data }) => ({ name, text: Buffer.from(data, 'base64').toString() })),
    service: project.services.get('web'),
    services: [...project.services.keys()],
    warnings: [...project.diagnostics.warnings],
  };
}

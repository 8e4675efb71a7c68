import { stringify } from 'yaml';
import { nameBeforeAdoption } from '#adapters/docker/container-naming.ts';
import { sameValue } from '#core/state/stable.ts';
import { isUnset } from '#model/json.ts';
import { mountKeys, networkKeys, portsOf, type Resources } from './compose-resources.ts';
import { type Keys, optionKeys, type Source } from './compose-options.ts';
import type { ServiceContainer } from './inventory.ts';

// Generates a Compose file from existing containers. Docker Compose and our loader read the file alike.

/** Several containers of one service are its replicas. `differences` names each setting that the file does not express. */
export function composeFileOf(
  project: string,
  containers: readonly ServiceContainer[],
  engine: Source['engine'] = {},
): { text: string; differences: string[] } {
  const differences = new Set<string>();
  const resources: Resources = { volumes: {}, networks: {} };
  const services = [...Map.groupBy(containers, ({ service }) => service)].map(([service, replicas]) => {
    const report = (sentence: string): void => void differences.add(`${service}: ${sentence}`);
    const [first = {}, ...others] = replicas.map(({ container, image }) =>
      serviceKeys({ project, service, container, image, containers, engine, report }, resources, replicas.length),
    );
    for (const other of others)
      for (const key of Object.keys({ ...first, ...other }))
        if (!sameValue(first[key], other[key])) report(`its containers differ in ${key}; the file follows the first`);
    return [service, first];
  });
  const file = { name: project, services: Object.fromEntries(services), ...withoutUnset({ ...resources }) };
  const text = stringify(file, (_, value) => (typeof value === 'string' ? value.split('$').join('$$') : value), {
    compat: 'yaml-1.1',
    aliasDuplicateObjects: false,
    lineWidth: 0,
  });
  return { text, differences: [...differences] };
}

function serviceKeys(source: Source, resources: Resources, replicas: number): Keys {
  const { project, service, container, containers } = source;
  const name = nameBeforeAdoption(container.Name.slice(1));
  const isGenerated = replicas > 1 || name === `${project}-${service}-1`;
  const dependencies = (container.Config.Labels?.['com.docker.compose.depends_on'] ?? '')
    .split(',')
    .flatMap((entry) => {
      const [other, condition = 'service_started', restart] = entry.split(':');
      const isKnown = containers.some((one) => one.service === other);
      return isKnown ? [[other, { condition, ...(restart === 'true' && { restart: true }) }]] : [];
    });
  return withoutUnset({
    image: container.Config.Image,
    container_name: isGenerated ? undefined : name,
    scale: replicas > 1 && replicas,
    depends_on: Object.fromEntries(dependencies),
    ports: portsOf(source, replicas > 1),
    ...mountKeys(source, resources),
    ...networkKeys(source, resources),
    ...optionKeys(source),
  });
}

/** For these keys, an empty or zero value differs from the default. */
const isMeaningful = (key: string, value: unknown): boolean =>
  value !== undefined && ['entrypoint', 'mem_swappiness'].includes(key);

const withoutUnset = (keys: Keys): Keys =>
  Object.fromEntries(Object.entries(keys).filter(([key, value]) => isMeaningful(key, value) || !isUnset(value)));

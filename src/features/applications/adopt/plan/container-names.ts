import { nameBeforeAdoption } from '#adapters/docker/container-naming.ts';
import type { AdoptionChoices } from '#core/state/adoptions.ts';
import type { Project } from '#features/applications/compose/client.ts';
import type { ServiceContainer } from '../docker/inventory.ts';
import { readHostScripts } from './host-scripts.ts';
import { usesContainer } from './script-advice.ts';

/** The names that Compose chose and that the machine's scripts use. They are kept as if they were a `container_name`. */
export function namesInScripts(
  { allServices }: Project,
  containers: readonly ServiceContainer[],
): NonNullable<AdoptionChoices['containerNames']> {
  const lines = readHostScripts();
  return containers.flatMap(({ service, container }) => {
    const name = nameBeforeAdoption(container.Name.slice(1));
    const isOnlyOne = containers.filter((one) => one.service === service).length === 1;
    const isUnnamed = allServices.get(service)?.container_name === undefined;
    return isOnlyOne && isUnnamed && usesContainer(lines, name) ? { service, name } : [];
  });
}

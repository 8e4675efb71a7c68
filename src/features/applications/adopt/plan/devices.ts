import { missingDevices, neededDevices } from '#model/devices.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Load, Machine } from './space.ts';

/** Throws if the machine on which a service must first start does not offer one of its devices. */
export function expectDevices(specs: readonly TaskSpec[], loads: readonly Load[], here: Machine): void {
  for (const spec of specs) {
    const { name, service, group, mode, replicas } = spec;
    const machine = loads.find((load) => load.spec.name === (group ?? name))?.to ?? here;
    if (mode === 'global' || replicas === 0 || machine.devices === undefined) continue;
    const missing = missingDevices(neededDevices(spec), machine.devices).join(', ');
    if (missing !== '')
      throw new TaskOrgError(
        'refused',
        `${service || name} needs ${missing}, which ${machine.name} does not offer to tasks`,
        {
          hint: 'plug the device in, or remove it from the Compose file; disks, virtual terminals and /dev/mem are never offered, and CDI names only from Docker 28.2 on, so leave a project that needs them under Docker',
        },
      );
  }
}

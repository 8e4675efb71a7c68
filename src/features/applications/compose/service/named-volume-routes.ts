import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, expectOk } from '#services/api/context.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { NamedVolume, VolumeRemoval } from '#services/api/schemas-named-volumes.ts';
import { listOf } from '#services/api/schemas.ts';
import { listing } from '#services/api/views.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { currentVolumes, viewOf } from './volume-names.ts';
import { NamedVolumes } from './named-volumes.ts';
import { removeVolume } from './remove-volume.ts';

const params = Type.Object({
  volume: Type.String({ description: 'its name; that of a task or data set is not_found' }),
});

export function namedVolumeRoutes(app: Routes, api: ApiContext, transfers: VolumeTransfers): void {
  const volumes = new NamedVolumes(api, transfers);
  async function find(name: string) {
    const all = volumes.isTask(name) ? [] : await volumes.all();
    const volume = await volumes.find(name, all);
    if (volume !== undefined) return { volume, all };
    throw new TaskOrgError('not_found', `no volume ${name}`, { hint: 'task-org volume ls lists them' });
  }

  app.get(
    '/named-volumes',
    route('viewer', 'List volumes by name, also unused ones', listOf(NamedVolume)),
    async () => {
      const current = currentVolumes(await volumes.all());
      return listing(
        api,
        current.map((one) => viewOf(one, current, volumes.isTask)),
      );
    },
  );
  app.get(
    '/named-volumes/:volume',
    route('viewer', 'Find a volume by name, also in earlier backups', NamedVolume, { params }),
    async (request) => {
      const { volume, all } = await find(request.params.volume);
      return viewOf(volume, currentVolumes(all), volumes.isTask);
    },
  );
  app.delete(
    '/named-volumes/:volume',
    route('operator', 'Move an unused volume to the trash; a task that stores it restarts', VolumeRemoval, { params }),
    async (request) => {
      expectOk(await api.driver.readCurrent(), `volume rm ${request.params.volume}`);
      const { volume, all } = await find(request.params.volume);
      return await removeVolume(api, transfers, volume, all);
    },
  );
}

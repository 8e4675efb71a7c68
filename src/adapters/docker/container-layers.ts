import { rm } from 'node:fs/promises';
import { dirname } from 'node:path';
import type Docker from 'dockerode';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import { setNewest } from '#model/set-newest.ts';
import type { ContainerLayers, OwnFiles } from '#ports/container-layers.ts';
import { syncDirectory } from '../data-dir/data-dir.ts';
import { replaceLayer } from './container-files.ts';
import { layersDigestOf } from './container-layer.ts';
import type { ContainerRemovals } from './container-removal.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, ignoreMissing } from './engine-api.ts';
import type { ContainerRuntimeState } from './engine-state.ts';
import { packOwnFiles, unpackOwnFiles } from './layer-archive.ts';
import { openOwnFiles, readableLayerOf } from './own-files.ts';
import type { StoppedContainers } from './stopped-containers.ts';

interface Dependencies {
  readonly api: EngineApi;
  readonly state: ContainerRuntimeState;
  readonly stopped: StoppedContainers;
  readonly removals: ContainerRemovals;
}

export function containerLayers({ api, state, stopped, removals }: Dependencies): ContainerLayers {
  /** By container id, so that the engine is asked about each only once. */
  const searches = new Map<string, () => Promise<OwnFiles>>();
  async function unstarted(replicaId: ReplicaId): Promise<Docker.ContainerInspectInfo | undefined> {
    const id = state.containers.get(replicaId)?.id;
    const container = id === undefined ? undefined : await dockerClient(api).getContainer(id).inspect();
    return container?.State.Status === 'created' ? container : undefined;
  }
  return {
    kept: () => stopped.ended(),
    hasRun: (replicaId) => state.startedAt.has(state.containers.get(replicaId)?.id ?? ''),
    examine: async (id, signal) => {
      const search = searches.get(id) ?? (await openOwnFiles(api, id, signal).catch(ignoreMissing));
      if (search === undefined) return { hasFiles: false, dataPaths: [] };
      setNewest(searches, id, search, BOOT_LIMITS.replicas);
      return await search();
    },
    locate: async (id, signal) => {
      const container = await dockerClient(api, { signal }).getContainer(id).inspect();
      const directory = await readableLayerOf(api, container);
      return directory === undefined ? undefined : { directory, image: await layersDigestOf(api, container.Image) };
    },
    fill: async (replicaId, image, write) => {
      const container = await unstarted(replicaId);
      const layer = container && (await readableLayerOf(api, container));
      if (container === undefined || layer === undefined) return false;
      if (image !== undefined && (await layersDigestOf(api, container.Image)) !== image) return false;
      const incoming = `${layer}-incoming`;
      try {
        await write(incoming);
        await replaceLayer(layer, incoming);
        // The old container is removed once this one runs.
        await syncDirectory(dirname(layer));
      } catch (error) {
        // The next attempt would take over the incomplete layer of a kept container.
        stopped.unregister(container.Id);
        await rm(incoming, { recursive: true, force: true });
        throw error;
      }
      return true;
    },
    pack: (id, signal) => packOwnFiles(api, id, signal),
    unpack: async (replicaId, archive, signal) => {
      const container = await unstarted(replicaId);
      if (container === undefined) return false;
      await unpackOwnFiles(api, container.Id, archive(), signal).catch((error: unknown) => {
        stopped.unregister(container.Id);
        throw error;
      });
      return true;
    },
    release: async (id, as) => {
      // It gets the name of a stopped container first, so that the two renames cannot cross.
      if (!(await stopped.keep(id))) return;
      await (as === 'removed' ? removals.discard(id) : stopped.makeBranch(id));
    },
  };
}

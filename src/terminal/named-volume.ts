import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import type { NamedVolume } from '#services/api/schemas-named-volumes.ts';

// Every command that takes a volume's name resolves it here.

export const namedVolumeRoute = (name: string): string => `/v1/named-volumes/${encodeURIComponent(name)}`;

/** Undefined if no volume has that name, or a task or data set has it too. The command then treats it as a task's. */
export const findVolume = (client: ApiClient, name: string): Promise<NamedVolume | undefined> =>
  client.get<NamedVolume>(namedVolumeRoute(name)).catch((error: unknown) => {
    if (hasCode(error, 'not_found') || hasCode(error, 'forbidden')) return undefined;
    throw error;
  });

export interface DataPlace {
  /** A task or a data set, as the routes under /v1/volumes take it. */
  readonly source: string;
  readonly path: string;
  readonly volume?: NamedVolume;
}

/** Resolves `TASK[:PATH]` or `VOLUME[:PATH]`. In a volume, `/` is its top. */
export async function findDataPlace(client: ApiClient, text: string): Promise<DataPlace> {
  const [name = '', path = ''] = text.split(/:(.*)/s);
  const volume = name === '' ? undefined : await findVolume(client, name);
  if (volume === undefined) return { source: name, path };
  if (volume.path === '') return { source: volume.set, path };
  const inside = path.replace(/^\/+/, '');
  return { source: volume.set, path: inside === '' ? volume.path : `${volume.path}/${inside}`, volume };
}

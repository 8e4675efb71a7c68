import { hash } from 'node:crypto';
import type { Bind, LocalVolume } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type Owner, volumeLabels } from './container-spec.ts';

// Volumes that the engine's local driver mounts while a container uses them: a disk of the machine, or a tmpfs.

interface Source {
  readonly name: string;
  readonly type: string;
  readonly device: string;
}

/** The engine keeps the options with which a volume was created, so its name depends on them. Stacks never share one. */
export function localVolumeMounts(owner: Owner, spec: TaskSpec): Record<string, unknown>[] {
  const mountOf = ({ name, type, device }: Source, volume: LocalVolume, at: Pick<Bind, 'target' | 'readOnly'>) => {
    const Options = { type, device, ...(volume.options && { o: volume.options }) };
    const users = [owner.nodeId, spec.stack ?? '', spec.stack === undefined ? spec.name : ''];
    return {
      Type: 'volume',
      Source: `taskorg-local-${hash('sha256', JSON.stringify([users, name, Options])).slice(0, 32)}`,
      Target: at.target,
      ReadOnly: at.readOnly === true,
      VolumeOptions: {
        Labels: volumeLabels(owner),
        NoCopy: volume.noCopy === true,
        DriverConfig: { Name: 'local', Options },
      },
    };
  };
  const disks = (spec.binds ?? []).flatMap(({ filesystem, source, ...at }) =>
    filesystem ? mountOf({ name: '', type: filesystem.type, device: source }, filesystem, at) : [],
  );
  const inMemory = (spec.tmpfsVolumes ?? []).map((volume) =>
    mountOf({ name: volume.name, type: 'tmpfs', device: 'tmpfs' }, volume, volume),
  );
  return [...disks, ...inMemory];
}

import { type DevicePath, filesOfClass, parseDevicePath } from '#model/devices.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { readDeviceFiles } from '../host/device-files.ts';
import { asText } from './container-options.ts';

/** AMD's compute interface, needed beside the render node. */
const AMD_COMPUTE = '/dev/kfd';

interface DeviceRequest {
  readonly Driver: string;
  readonly Count?: number;
  readonly DeviceIDs?: readonly string[];
  readonly Capabilities: readonly (readonly string[])[];
  readonly Options?: Readonly<Record<string, string>>;
}

/**
 * The devices of a container's HostConfig. A path is passed on; a class becomes this machine's device files of it;
 * `vendor.com/class=name` goes to CDI; anything else is a capability that a driver of the engine may know.
 * Without `gpuIds` (a drill), the engine chooses the GPUs.
 */
export function deviceMappings(
  spec: Pick<TaskSpec, 'gpus' | 'devices' | 'deviceRequests'>,
  gpuIds: readonly string[] = [],
  present: () => readonly string[] = readDeviceFiles,
): object {
  const requests: DeviceRequest[] = [];
  const byTarget = new Map<string, DevicePath>();
  const add = (files: readonly string[]): void => {
    for (const host of files)
      if (!byTarget.has(host)) byTarget.set(host, { host, container: host, permissions: 'rwm' });
  };
  const renderNodes = gpuIds.filter((id) => id.startsWith('/'));
  const nvidia = gpuIds.filter((id) => !id.startsWith('/'));
  if (renderNodes.length > 0) add([...renderNodes, ...present().filter((file) => file === AMD_COMPUTE)]);
  if (nvidia.length > 0) requests.push({ Driver: '', DeviceIDs: nvidia, Capabilities: [['gpu']] });
  if (spec.gpus > 0 && gpuIds.length === 0) requests.push({ Driver: '', Count: spec.gpus, Capabilities: [['gpu']] });
  for (const entry of spec.devices) {
    const path = parseDevicePath(entry);
    const files = path === undefined ? filesOfClass(entry, present()) : [];
    if (path !== undefined) byTarget.set(path.container, path);
    else if (files.length > 0) add(files);
    else if (entry.includes('=')) requests.push({ Driver: 'cdi', DeviceIDs: [entry], Capabilities: [] });
    else if (entry !== 'gpu' || spec.gpus === 0) requests.push({ Driver: '', Count: -1, Capabilities: [[entry]] });
  }
  for (const { driver = '', count, deviceIds, capabilities = [], options } of spec.deviceRequests ?? [])
    requests.push({
      Driver: driver,
      ...(deviceIds?.length ? { DeviceIDs: deviceIds } : { Count: count ?? -1 }),
      Capabilities: capabilities.length > 0 ? [capabilities] : [],
      ...(options && { Options: asText(options) }),
    });
  const Devices = [...byTarget.values()].map((d) => ({
    PathOnHost: d.host,
    PathInContainer: d.container,
    CgroupPermissions: d.permissions,
  }));
  return { ...(requests.length > 0 ? { DeviceRequests: requests } : {}), ...(Devices.length > 0 ? { Devices } : {}) };
}

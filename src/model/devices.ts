import type { FieldIssue } from './errors.ts';
import type { DeviceRequest } from './task-container.ts';
import type { TaskSpec } from './task-spec.ts';

// An entry of a task's `devices` is a class such as `serial`, or Docker's HOST[:CONTAINER][:PERMISSIONS].

export interface DevicePath {
  readonly host: string;
  readonly container: string;
  readonly permissions: string;
}

const CLASS_FILES: ReadonlyMap<string, RegExp> = new Map([
  ['accelerator', /^\/dev\/accel\/accel\d+$/],
  ['camera', /^\/dev\/video\d+$/],
  ['fpga', /^\/dev\/(?:fpga|intel-fpga|xdma|xclmgmt|dfl-fme|dfl-port)[\w.-]*$/],
  ['fuse', /^\/dev\/fuse$/],
  ['kvm', /^\/dev\/kvm$/],
  ['serial', /^\/dev\/tty(?:USB|ACM|AMA)\d+$/],
  ['tpu', /^\/dev\/(?:apex_|accel)\d+$/],
  ['video', /^\/dev\/video\d+$/],
]);

export const filesOfClass = (name: string, files: readonly string[]): string[] =>
  files.filter((file) => CLASS_FILES.get(name)?.test(file));

export const classesOfFiles = (files: readonly string[]): string[] =>
  [...CLASS_FILES.keys()].filter((name) => filesOfClass(name, files).length > 0);

/** Undefined for a class, and for a malformed path. */
export function parseDevicePath(entry: string): DevicePath | undefined {
  const [, host, container, permissions = 'rwm'] =
    /^(\/dev(?:\/[^:/]+)+)\/?(?::(\/[^:]+))?(?::([rwm]{1,3}))?$/.exec(entry) ?? [];
  if (host === undefined || entry.split(/[/:]/).includes('..')) return undefined;
  return { host, container: container ?? host, permissions };
}

/** Every machine has these, so none lists them. */
const EVERYWHERE = ['/dev/null', '/dev/zero', '/dev/full'];

/** The classes and host paths of `entries` that a machine with the `offered` devices cannot provide. */
export const missingDevices = (entries: readonly string[], offered: readonly string[]): string[] =>
  entries
    .map((entry) => parseDevicePath(entry)?.host ?? entry)
    .filter((device) => !offered.includes(device) && !EVERYWHERE.includes(device));

/** Every engine has `runc`. It lists no containerd shims, which it finds by their names. */
export const DEFAULT_RUNTIMES = /^(runc|io\.containerd\..*)$/;

/** How a machine offers a runtime of its engine, and the NVIDIA card with that index. */
export const runtimeDevice = (name: string): string => `runtime:${name}`;
export const nvidiaDevice = (index: number): string => `nvidia:${index}`;

function requestedDevices({ driver = 'nvidia', count = 0, deviceIds = [] }: DeviceRequest): string[] {
  if (driver === 'cdi') return deviceIds;
  if (driver !== 'nvidia') return [];
  const indexes = deviceIds.filter((id) => /^\d{1,2}$/.test(id)).map(Number);
  return [nvidiaDevice(Math.max(0, count - 1, ...indexes))];
}

/** All that a machine must offer to run the task. */
export function neededDevices({ devices, deviceRequests, containerRuntime = 'runc' }: TaskSpec): readonly string[] {
  const isDefault = DEFAULT_RUNTIMES.test(containerRuntime);
  if (isDefault && deviceRequests === undefined) return devices;
  const runtime = isDefault ? [] : [runtimeDevice(containerRuntime)];
  return [...devices, ...(deviceRequests ?? []).flatMap(requestedDevices), ...runtime];
}

/** Null entries were already reported for their shape. */
export function readDevices(entries: readonly (string | null)[] | undefined, issues: FieldIssue[]): string[] {
  for (const [i, entry] of (entries ?? []).entries())
    if (entry?.startsWith('/') && parseDevicePath(entry) === undefined)
      issues.push({
        path: `devices[${i}]`,
        message: `expected a class such as serial, or /dev/NAME[:PATH][:rwm], found '${entry}'`,
      });
  return (entries ?? []).filter((entry) => entry !== null);
}

/** The most GPUs that a machine can report. */
const MAX_GPUS = 64;

/** A task that takes all GPUs leaves none, whatever its machine has. */
export const reservedGpus = (spec: TaskSpec): number => (spec.allGpus ? MAX_GPUS : spec.gpus);

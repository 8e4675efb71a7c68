import { namedMachine } from './host-paths.ts';
import { bindsSocket } from './task-socket-view.ts';
import type { TaskSpec } from './task-spec.ts';

// What a container uses of its machine that another machine would replace with something else, without an error. Placement follows
// named devices and host paths by itself.

/** Every machine has these directories, whatever is plugged into it. */
const ALL_DEVICES = /^\/dev(\/bus(\/usb)?)?\/?$/;
export const NO_HARDWARE = /^\/dev\/(net|fuse|shm|log|u?random|null)(\/|$)/;
/** Such a name means the same disk on every machine, unlike /dev/sdb1. */
const UNIQUE_DISK = /^\/dev\/disk\/by-(uuid|partuuid|id)\//;
/** The address is that of Docker's default bridge, which files written before `host-gateway` use. */
const TO_HOST = /^([^:]+):(host-gateway|172\.17\.0\.1)$/;

function hasUnnamedDevices({ privileged, deviceCgroupRules, devices, binds = [] }: TaskSpec): boolean {
  const sources = [...devices.map((device) => device.replace(/:.*/, '')), ...binds.map(({ source }) => source)];
  const paths = sources.filter((source) => /^\/dev(\/|$)/.test(source) && !NO_HARDWARE.test(source));
  // A VPN is privileged in order to set up its tunnel.
  const mayUseAll = privileged === true && !sources.includes('/dev/net/tun');
  return (
    (mayUseAll || deviceCgroupRules !== undefined || paths.length > 0) && paths.every((path) => ALL_DEVICES.test(path))
  );
}

/** Why it would do something else on another machine, as a clause. Undefined if it would not. */
export function machineTieOf(spec: TaskSpec): string | undefined {
  if (bindsSocket(spec)) return "it controls that machine's Docker";
  const [hostName] = (spec.extraHosts ?? []).flatMap((entry) => TO_HOST.exec(entry)?.[1] ?? []);
  if (hostName !== undefined) return `${hostName} leads to that machine`;
  const disk = spec.binds?.find(({ filesystem, source }) => filesystem !== undefined && !UNIQUE_DISK.test(source));
  if (disk !== undefined) return `it mounts that machine's ${disk.source}`;
  return hasUnnamedDevices(spec) ? "it may use that machine's devices" : undefined;
}

/** The tie of a task that waits for the machine which its constraints name. */
export const keptTieOf = (spec: TaskSpec): string | undefined =>
  spec.onNodeLoss === 'wait' && namedMachine(spec) !== undefined ? machineTieOf(spec) : undefined;

/** Why a task with `onNodeLoss: wait` does not fail over. */
export const whyItWaits = (spec: TaskSpec): string => keptTieOf(spec) ?? 'onNodeLoss: wait';

import { type AgentToBoot, BOOT_LIMITS, type KillTarget, type RegisteredReplica } from '#model/boot-protocol.ts';

// Validates the agent's IPC messages to the supervisor, which must keep enforcing leases even if the agent is faulty.

type Fields = Readonly<Record<string, unknown>>;
const isObject = (v: unknown): v is Fields => typeof v === 'object' && v !== null;
const isText = (v: unknown, max: number): v is string => typeof v === 'string' && v.length > 0 && v.length <= max;
const isNumber = (v: unknown): v is number => typeof v === 'number' && Number.isFinite(v);
/** Keeps times small enough for the guard script's shell arithmetic, and free of exponent notation. */
const MAX_MS = 1e15;
export const isTime = (v: unknown): v is number => isNumber(v) && Math.abs(v) <= MAX_MS;
const isDeadline = (v: unknown): v is number | null => v === null || isTime(v);
const isWhole = (v: unknown, minimum: number): boolean => Number.isSafeInteger(v) && (v as number) >= minimum;
const isId = (v: unknown): v is string => isText(v, 512);
const isList = <T>(v: unknown, max: number, of: (item: unknown) => item is T): v is readonly T[] =>
  Array.isArray(v) && v.length <= max && v.every(of);

// A path is written as the rest of a line in the guard script's input, so it must not contain a line break.
const isPath = (v: unknown): v is string =>
  isText(v, BOOT_LIMITS.pathLength) && v.startsWith('/') && !/[\n\r\0]|\/\.\.(\/|$)/.test(v);

function isTarget(v: unknown): v is KillTarget {
  if (!isObject(v)) return false;
  if (v.type === 'cgroup') return isList(v.paths, BOOT_LIMITS.targetsPerReplica, isPath);
  return v.type === 'process-group' && isWhole(v.pgid, 2) && isWhole(v.startTicks, 0);
}

const isPair = (v: unknown): v is readonly [string, number | null] =>
  Array.isArray(v) && v.length === 2 && isId(v[0]) && isDeadline(v[1]);

export const isStopAllowance = (v: unknown): v is number => isNumber(v) && v >= 0 && v <= 60_000;

const isAllowancePair = (v: unknown): v is readonly [string, number] =>
  Array.isArray(v) && v.length === 2 && isId(v[0]) && isStopAllowance(v[1]);

export const isRegistration = (
  v: unknown,
): v is Pick<RegisteredReplica, 'copyId' | 'exclusive' | 'targets' | 'deadlineMs'> =>
  isObject(v) &&
  isId(v.copyId) &&
  typeof v.exclusive === 'boolean' &&
  isList(v.targets, BOOT_LIMITS.targetsPerReplica, isTarget) &&
  isDeadline(v.deadlineMs);

/** Undefined if the value is not a valid message. */
export function parseAgentMessage(v: unknown): AgentToBoot | undefined {
  if (!isObject(v)) return undefined;
  const ok = (valid: boolean): AgentToBoot | undefined => (valid ? (v as unknown as AgentToBoot) : undefined);
  switch (v.type) {
    case 'waiting':
      return ok(isText(v.condition, 2 * BOOT_LIMITS.pathLength));
    case 'attach':
      return ok(isStopAllowance(v.stopAllowanceMs));
    case 'identity':
      return ok(isText(v.clusterId, 128) && isText(v.nodeId, 128) && isList(v.keys, BOOT_LIMITS.probeKeys, isId));
    case 'register':
      return ok(isNumber(v.seq) && isRegistration(v));
    case 'pause':
      return ok(isNumber(v.seq) && isId(v.copyId) && (v.by === null || v.by === 'freezer' || v.by === 'engine'));
    case 'deadline':
      return ok(
        isList(v.deadlines, BOOT_LIMITS.replicas, isPair) &&
          (v.allowances === undefined || isList(v.allowances, BOOT_LIMITS.replicas, isAllowancePair)),
      );
    case 'forget':
      return ok(isList(v.copyIds, BOOT_LIMITS.replicas, isId));
    case 'started':
    case 'pong':
      return ok(true);
    default:
      return undefined;
  }
}

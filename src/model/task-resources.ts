import { type Static, type TSchema, Type } from 'typebox';
import { Closed } from './closed.ts';
import type { FieldIssue } from './errors.ts';
import { SIZE_PATTERN } from './human-units.ts';

// The cgroup settings of a container besides `cpus` and `memory`. The engine gets them as they are. Since records version 15.

const MAX = Number.MAX_SAFE_INTEGER;
const MIN_QUOTA_US = 1000;

const Whole = (minimum: number, maximum: number, description: string) =>
  Type.Optional(Type.Integer({ minimum, maximum, description }));
const Size = Type.Unsafe<string | number>({
  type: ['integer', 'string'],
  pattern: SIZE_PATTERN,
  unit: 'bytes',
  minimum: 0,
  maximum: MAX,
} as TSchema);
const Disk = Type.String({ pattern: '^/dev/\\S+$', expected: 'the path of a disk', maxLength: 512 });
const Weight = Type.Integer({ minimum: 10, maximum: 1000, description: 'Relative weight, 10 to 1000.' });
const Rates = (description: string) =>
  Type.Optional(
    Type.Array(Closed({ path: Disk, rate: Type.Integer({ minimum: 0, maximum: MAX }) }), { maxItems: 64, description }),
  );

export const RESOURCE_SPEC_FIELDS = {
  cpuShares: Whole(0, 262_144, 'Relative CPU weight on a busy machine; 1024 by default.'),
  cpuPeriod: Whole(0, 1_000_000, 'Period of cpuQuota in microseconds; 100000 by default.'),
  cpuQuota: Whole(-1, MAX, 'Microseconds of CPU time in each period. Placement does not count it.'),
  cpuRtPeriod: Whole(0, MAX, 'Period of cpuRtRuntime in microseconds.'),
  cpuRtRuntime: Whole(-1, MAX, 'Microseconds of real-time scheduling in each period.'),
  memswapLimit: Whole(-1, MAX, ''),
  memSwappiness: Whole(0, 100, 'How readily its memory is swapped out, 0 to 100. Only with cgroup v1.'),
  oomKillDisable: Type.Optional(
    Type.Boolean({ description: 'At its memory limit it waits instead of being killed. Only with cgroup v1.' }),
  ),
  blkioConfig: Type.Optional(
    Closed(
      {
        weight: Type.Optional(Weight),
        weightDevice: Type.Optional(
          Type.Array(Closed({ path: Disk, weight: Weight }), { maxItems: 64, description: 'Weights by disk.' }),
        ),
        deviceReadBps: Rates('Most bytes read per second, by disk.'),
        deviceWriteBps: Rates('Most bytes written per second, by disk.'),
        deviceReadIops: Rates('Most reads per second, by disk.'),
        deviceWriteIops: Rates('Most writes per second, by disk.'),
      },
      { description: 'Limits of disk I/O.' },
    ),
  ),
};

export const RESOURCE_DOCUMENT_FIELDS = {
  ...RESOURCE_SPEC_FIELDS,
  memswapLimit: Type.Optional(
    Type.Union([Type.Literal(-1), Size], {
      expected: 'a size such as 1g, or -1',
      description: 'Memory and swap together; -1: unlimited. By default memory, or twice that for a Compose service.',
    }),
  ),
};

export type ResourceOptions = Static<Type.TObject<typeof RESOURCE_SPEC_FIELDS>>;
export const RESOURCE_FIELDS = Object.keys(RESOURCE_SPEC_FIELDS) as (keyof ResourceOptions)[];

export interface ResourceLimits extends ResourceOptions {
  readonly cpus: number;
  readonly cpuset?: readonly number[];
  readonly memoryBytes: number;
}

/** The combinations that the engine would refuse at every start. */
export function resourceIssues(limits: ResourceLimits): FieldIssue[] {
  const { cpus, cpuset, memoryBytes, cpuQuota = 0, memswapLimit = 0 } = limits;
  const issues: FieldIssue[] = [];
  for (const path of ['cpuQuota', 'cpuPeriod'] as const) {
    const microseconds = limits[path] ?? 0;
    if (microseconds > 0 && microseconds < MIN_QUOTA_US)
      issues.push({ path, message: `expected at least ${MIN_QUOTA_US} microseconds` });
  }
  if (cpus > 0 && cpuset === undefined && (cpuQuota > 0 || limits.cpuPeriod !== undefined))
    issues.push({
      path: cpuQuota > 0 ? 'cpuQuota' : 'cpuPeriod',
      message: 'conflicts with cpus; leave out one of them',
    });
  if (memswapLimit > 0 && (memoryBytes === 0 || memswapLimit < memoryBytes))
    issues.push({ path: 'memswapLimit', message: 'includes the memory, so it needs a memory limit that is no higher' });
  return issues;
}

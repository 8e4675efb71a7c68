import { composeFile, IDLE, type Story, service } from '../story.ts';

/** Defines `value V1_FILE V2_FILE`, which prints one of the container's cgroup files. */
const CGROUP = 'value() { cat /sys/fs/cgroup/$1 2>/dev/null || cat /sys/fs/cgroup/$2; }';
/** The kernel's log device, which no container may open by default. */
const OPEN_KMSG =
  'rm -f /dev/k; mknod /dev/k c 1 11; if (: >/dev/k) 2>/dev/null; then echo opened; else echo denied; fi';

export const keys: Story = {
  name: 'keys',
  files: {
    'no-mkdir.json': JSON.stringify({
      defaultAction: 'SCMP_ACT_ALLOW',
      syscalls: [{ names: ['mkdir', 'mkdirat'], action: 'SCMP_ACT_ERRNO' }],
    }),
    'compose.yaml': composeFile(
      {
        limited: service(IDLE, {
          cpu_shares: 2,
          cpu_period: 50_000,
          cpu_quota: 25_000,
          mem_limit: '64m',
          memswap_limit: '96m',
          volumes: ['scratch:/scratch', 'bare:/etc:nocopy'],
        }),
        pinned: service(IDLE, { cpuset: '0', cpus: 0.25, mem_limit: '64m', volumes: ['scratch:/scratch:ro'] }),
        ruled: service(IDLE, {
          device_cgroup_rules: ['c 1:11 w'],
          cgroup_parent: '$CONTAINER_CGROUP/stories',
          cgroup: 'host',
          security_opt: ['seccomp=./no-mkdir.json'],
          volumes: ['/kept'],
        }),
      },
      { volumes: { bare: {}, scratch: { driver_opts: { type: 'tmpfs', device: 'tmpfs', o: 'size=1m' } } } },
    ),
  },
  behaviours: [
    {
      name: 'CPU weight and quota reach the cgroup',
      script: `quiet up -d; inside limited '${CGROUP}
        value cpu/cpu.shares cpu.weight | sed s/^1$/2/; value cpu/cpu.cfs_quota_us cpu.max | cut -d " " -f 1'`,
      prints: '2\n25000',
    },
    {
      name: 'cpus limits a service that has a cpuset',
      script: `inside pinned '${CGROUP}; value cpu/cpu.cfs_quota_us cpu.max | cut -d " " -f 1; nproc'`,
      prints: '25000\n1',
    },
    {
      name: 'swap follows memswap_limit, and otherwise equals the memory',
      script: `for name in limited pinned; do inside $name 'cd /sys/fs/cgroup
        cat memory.swap.max 2>/dev/null || expr $(cat memory/memory.memsw.limit_in_bytes) - 67108864'; done`,
      prints: `${32 * 1024 ** 2}\n${64 * 1024 ** 2}`,
    },
    {
      name: 'services share a tmpfs volume',
      script: `inside limited 'echo shared >/scratch/file; grep " /scratch " /proc/mounts | grep -o "^tmpfs\\|size=1024k"'
        inside pinned 'cat /scratch/file; touch /scratch/other 2>/dev/null || echo read-only'`,
      prints: 'tmpfs\nsize=1024k\nshared\nread-only',
    },
    {
      name: "nocopy leaves out the image's files",
      script: `for name in limited pinned; do inside $name 'test -e /etc/passwd && echo filled || echo empty'; done`,
      prints: 'empty\nfilled',
    },
    {
      name: 'a device rule opens a device',
      script: `inside ruled '${OPEN_KMSG}'; inside limited '${OPEN_KMSG}'`,
      prints: 'opened\ndenied',
    },
    {
      name: 'a service with data runs below its cgroup parent',
      script: `inside ruled 'grep -q /stories/ /proc/1/cgroup && echo below'`,
      prints: 'below',
    },
    {
      name: 'a seccomp profile is read from its file',
      script: `inside ruled 'mkdir /tmp/new 2>/dev/null || echo denied'; quiet down`,
      prints: 'denied',
    },
  ],
};

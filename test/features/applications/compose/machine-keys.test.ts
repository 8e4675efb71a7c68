import { describe, expect, it } from 'vitest';
import { ContainerCgroups } from '#adapters/docker/container-cgroup.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { neededDevices } from '#model/devices.ts';
import { requiredGrants } from '#model/host-access.ts';
import { machineTieOf } from '#model/machine-ties.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { errorsOf, load, web } from './project.ts';

const specsOf = (text: string): TaskSpec[] => translateProject(load(text)).tasks.map(({ spec }) => spec);
const specOf = (...lines: string[]): TaskSpec => specsOf(web(...lines))[0] as TaskSpec;

it.each([
  ['device_cgroup_rules: ["b *:* rwm"]', ['unconfined']],
  ['annotations: {org.systemd.property.Delegate: "true"}', ['unconfined']],
  ['annotations: {com.example.owner: me}', []],
  ['cgroup_parent: apps.slice', ['host-cgroup']],
  ['cgroup: private', []],
  ['ipc: none', []],
  ['volumes: ["/srv:/a:ro,z"]', ['/srv:ro']],
  ['volumes: [{type: bind, source: /srv, target: /a, read_only: true, bind: {recursive: writable}}]', ['/srv']],
])('%s needs the grants %j', (line, grants) => {
  expect(requiredGrants(specOf(line))).toEqual(grants);
});

it.each([
  [['runtime: runsc'], ['runtime:runsc']],
  [['runtime: runc'], []],
  [['runtime: io.containerd.wasmedge.v1'], []],
  [['runtime: nvidia'], ['gpu']],
  [['runtime: nvidia', 'environment: [NVIDIA_VISIBLE_DEVICES=1]'], ['runtime:nvidia']],
  [['gpus: all'], ['nvidia:0']],
  [['gpus: [{count: 2}]'], ['nvidia:1']],
  [['gpus: [{device_ids: ["0", "3"]}]'], ['nvidia:3']],
  [['devices: [vendor.test/card=all]'], ['vendor.test/card=all']],
])('%j needs a machine that offers %j, and reserves no card', (lines, devices) => {
  const spec = specOf(...lines);
  expect(neededDevices(spec)).toEqual(devices);
  expect(spec.gpus).toBe(0);
});

it('ties a service with device rules to its machine', () => {
  expect(machineTieOf(specOf('device_cgroup_rules: ["c 188:* rwm"]'))).toContain('devices');
});

it('reserves cards for a service that asks under x-task-org', () => {
  expect(specOf('x-task-org: {gpus: 2}').gpus).toBe(2);
});

it.each([
  [['cpu_quota: 5000', 'cpus: 1'], 'services.web.cpu_quota: cpuQuota: conflicts with cpus'],
  [['cpu_quota: 5'], 'services.web.cpu_quota: cpuQuota: expected at least 1000'],
  [['memswap_limit: 1g'], 'services.web.memswap_limit: memswapLimit: includes the memory'],
  [['device_cgroup_rules: [all]'], 'services.web.device_cgroup_rules'],
  [['cgroup_parent: ../up'], 'services.web.cgroup_parent'],
  [['security_opt: [seccomp=absent.json]'], 'services.web.security_opt: the seccomp profile absent.json is missing'],
  [
    ['volumes: [{type: bind, source: ., target: /a, bind: {recursive: disabled}}]'],
    'services.web.volumes[0].bind.recursive',
  ],
  [['pull_policy: sometimes'], 'services.web.pull_policy: expected always'],
])('refuses %j', (lines, message) => {
  expect(errorsOf(() => specOf(...lines))).toContain(`compose.yaml:4: ${message}`);
});

it('writes the options to a task document that reads as the same spec', () => {
  const spec = specOf('mem_limit: 64m', 'memswap_limit: -1', 'cpuset: "0"', 'cpus: 0.5', 'gpus: all', 'cpu_shares: 2');
  expect(parseTaskDocument(documentOf(spec))).toMatchObject({ ok: true, spec });
});

describe('a volume of the local driver', () => {
  const project = (options: object): string =>
    JSON.stringify({
      services: {
        a: { image: 'a', volumes: ['data:/data'] },
        b: { image: 'a', volumes: ['data:/data:ro'] },
        apart: { image: 'a' },
      },
      volumes: { data: { driver_opts: options } },
    });
  const TMPFS = { type: 'tmpfs', device: 'tmpfs' };
  const DISK = { type: 'ext4', device: '/dev/disk/by-uuid/1' };

  it.each([TMPFS, DISK])('keeps its users on one machine: %j', (options) => {
    const groups = Object.fromEntries(specsOf(project(options)).map(({ service, group }) => [service, group]));
    expect(groups).toMatchObject({ a: expect.any(String), b: groups.a, apart: undefined });
  });

  it('gives its only user a group, which replicas and one-off commands join', () => {
    const text = `${web('volumes: ["data:/data"]')}\nvolumes: {data: {driver_opts: ${JSON.stringify(TMPFS)}}}`;
    expect(specsOf(text).find(({ service }) => service === 'web')?.group).toEqual(expect.any(String));
  });

  it('on a disk needs a grant, and makes its group wait for that machine', () => {
    const specs = specsOf(project(DISK)).filter(({ service }) => service !== 'apart');
    expect(specs.map(({ onNodeLoss }) => onNodeLoss)).toEqual(['wait', 'wait', 'wait']);
    expect(specs.flatMap(requiredGrants)).toEqual([DISK.device, `${DISK.device}:ro`]);
  });

  it('ties its users to their machine if the name of its disk means another one elsewhere', () => {
    const tiesOf = (device: string) =>
      specsOf(project({ ...DISK, device })).flatMap((spec) => machineTieOf(spec) ?? []);
    expect(tiesOf('/dev/sdb1')).toEqual(Array(2).fill("it mounts that machine's /dev/sdb1"));
    expect(tiesOf(DISK.device)).toEqual([]);
  });

  it.each(['size=1m,remount', 'journal_path=/dev/sda', 'rbind'])('refuses the options %s', (o) => {
    expect(errorsOf(() => specsOf(project({ ...TMPFS, o })))).toContain('name no other device');
  });
});

it.each([
  ['cgroupfs', '/apps', '/apps/ID'],
  ['cgroupfs', '', '/docker/ID'],
  ['systemd', 'home-apps.slice', '/home.slice/home-apps.slice/docker-ID.scope'],
  ['systemd', '', '/system.slice/docker-ID.scope'],
])('with %s and the cgroup parent %j, the fence expects a container at %s', (driver, parent, group) => {
  expect(new ContainerCgroups(driver).groupOf('ID', parent)).toBe(group);
});

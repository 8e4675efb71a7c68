import type Docker from 'dockerode';
import { describe, expect, it } from 'vitest';
import { parse } from 'yaml';
import { composeFileOf } from '#features/applications/adopt/docker/compose-file.ts';
import { driftOf, expectNoDrift } from '#features/applications/adopt/docker/drift.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { load, web } from '#test/features/applications/compose/project.ts';

// test/soak/adopt-containers.test.ts has the round trip through a real engine.

const DEFAULTS = { Env: ['PATH=/bin'], Cmd: ['serve'], Entrypoint: ['/init'], User: '', Labels: { vendor: 'x' } };
const image = { Config: DEFAULTS } as unknown as Docker.ImageInspectInfo;

const containerWith = (config: object = {}, host: object = {}, rest: object = {}) =>
  ({
    Id: '0123456789abcdef',
    Name: '/web',
    Config: { ...DEFAULTS, Image: 'a', Hostname: '0123456789ab', ...config },
    HostConfig: { NetworkMode: 'default', ShmSize: 67108864, Runtime: 'runc', IpcMode: 'private', ...host },
    Mounts: [],
    NetworkSettings: { Ports: {}, Networks: { bridge: {} } },
    ...rest,
  }) as unknown as Docker.ContainerInspectInfo;

const fileOf = (...containers: Docker.ContainerInspectInfo[]) =>
  composeFileOf(
    'shop',
    containers.map((container) => ({ service: 'web', container, image })),
  );
const specOf = (text: string) => translateProject(load(text)).tasks[0]?.spec ?? expect.unreachable();

describe('the Compose file of a container', () => {
  it('leaves out the defaults of the image and the engine', () => {
    expect(fileOf(containerWith())).toEqual({
      text: 'name: shop\nservices:\n  web:\n    image: a\n    container_name: web\n    network_mode: bridge\n    restart: "no"\n',
      differences: [],
    });
  });

  it('gives our loader the very values', () => {
    const values = ['$A', `\${A:?}`, '$$', 'no', '010', '22:22', '1e3', '', ' a\n b\n', '~', '#', '"\'\\', '\u001b[2J'];
    const env = Object.fromEntries(values.map((value, i) => [`V${i}`, value]));
    const Env = [...DEFAULTS.Env, ...Object.entries(env).map((entry) => entry.join('='))];
    const spec = specOf(fileOf(containerWith({ Env, Cmd: values, Labels: { a$b: '$c' } })).text);
    expect(spec).toMatchObject({ env, args: values, labels: { a$b: '$c' }, restart: { policy: 'no' } });
  });

  it('publishes a random port as it was bound, except for replicas', () => {
    const NetworkSettings = { Networks: { bridge: {} }, Ports: { '80/tcp': [{ HostIp: '::1', HostPort: '32768' }] } };
    const one = containerWith(
      {},
      { PortBindings: { '80/tcp': [{ HostIp: '::1', HostPort: '' }] } },
      { NetworkSettings },
    );
    expect(parse(fileOf(one).text).services.web.ports).toEqual(['[::1]:32768:80']);
    expect(parse(fileOf(one, one).text).services.web).toMatchObject({ scale: 2, ports: ['[::1]::80'] });
  });

  it('keeps the limits of CPU, memory and devices', () => {
    const limits = { CpuShares: 2, Memory: 2 ** 26, MemorySwap: -1, DeviceCgroupRules: ['c 1:11 w'], Runtime: 'runsc' };
    expect(specOf(fileOf(containerWith({}, limits)).text)).toMatchObject({
      cpuShares: 2,
      memswapLimit: -1,
      deviceCgroupRules: ['c 1:11 w'],
      containerRuntime: 'runsc',
    });
  });

  it('asks for the GPUs', () => {
    const DeviceRequests = [{ Driver: '', Count: -1, DeviceIDs: null, Capabilities: [['gpu']], Options: {} }];
    expect(specOf(fileOf(containerWith({}, { DeviceRequests })).text).deviceRequests).toEqual([
      { count: -1, capabilities: ['gpu'] },
    ]);
  });

  it.each<[string, Docker.ContainerInspectInfo[]]>([
    ['AutoRemove', [containerWith({}, { AutoRemove: true })]],
    ['FieldOfALaterEngine', [containerWith({}, { FieldOfALaterEngine: 1 })]],
    ['seccomp', [containerWith({}, { SecurityOpt: ['seccomp={"defaultAction":"SCMP_ACT_ALLOW"}'] })]],
    ['variable PATH', [containerWith({ Env: ['PATH'] })]],
    ['default bridge', [containerWith({}, {}, { NetworkSettings: { Networks: { bridge: {}, front: {} } } })]],
    ['differ in user', [containerWith(), containerWith({ User: '5' })]],
  ])('reports what it cannot express: %s', (words, containers) => {
    expect(fileOf(...containers).differences).toEqual([expect.stringContaining(words)]);
  });
});

describe('drift', () => {
  const ports = (HostPort: string) => ({ PortBindings: { '80/tcp': [{ HostIp: '0.0.0.0', HostPort }] } });
  it.each<[string, Docker.ContainerInspectInfo, string[]]>([
    ['', containerWith({ Image: 'docker.io/library/a:latest' }), []],
    ['entrypoint: [sh]', containerWith({ Entrypoint: ['sh'], Cmd: null }), []],
    ['entrypoint: []', containerWith({ Entrypoint: [] }), []],
    ['ports: ["8000-8005:80"]', containerWith({}, ports('8000-8005')), []],
    ['ports: [80]', containerWith({}, ports('')), []],
    ['ports: ["8002:80"]', containerWith({}, ports('8000-8005')), []],
    ['environment: [UNSET]', containerWith({ Env: ['UNSET', 'PATH=/bin'] }), []],
    ['', containerWith({ Image: 'a:2' }), ['the files name the image a, but the container was created from a:2']],
    [
      'environment: { NEW: s3cret, KEY: $KEY, PATH: /s3cret }',
      containerWith({ Env: ['KEY=s3cret', 'OLD=s3cret', 'PATH=/bin'] }),
      [
        'the files set NEW, which the container does not have',
        'the files do not set OLD, which the container has',
        'the files leave KEY empty, unlike the container',
        'the files give another value for PATH than the container has',
      ],
    ],
    ['', containerWith({ Cmd: ['s3cret'] }), ['the files give another command than the container has']],
    ['', containerWith({ Entrypoint: ['sh'] }), ['the files give another entrypoint than the container has']],
    ['user: "5"', containerWith(), ['the files run it as 5, but the container runs as root']],
    [
      'ports: ["81:80"]',
      containerWith({}, ports('82')),
      [
        'the files publish 81->80/tcp, which the container does not',
        'the files do not publish 82->80/tcp, which the container does',
      ],
    ],
  ])('%# %s', (line, container, expected) => {
    expect(driftOf(specOf(web(line)), container, image)).toEqual(expected);
    const check = () => expectNoDrift([specOf(web(line))], [{ service: 'web', container, image }]);
    if (expected.length === 0) expect(check).not.toThrow();
    else expect(check).toThrow(`web: ${expected[0]}`);
  });
});

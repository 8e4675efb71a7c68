import { type Account, asDocker, beside, differs, noEffect, refused, under } from './accounts.ts';

// The top-level keys, except networks.

const webWith = (keys: string): string => `services: {web: {image: a, ${keys}}}`;
const localVolume = (options: string): string => `volumes: {data: {driver_opts: {${options}}}}`;
const mounting = (Options: object) => ({ host: { Mounts: [{ VolumeOptions: { DriverConfig: { Options } } }] } });

const VOLUMES = beside(
  webWith('volumes: ["data:/data"]'),
  asDocker('volumes.*.name', 'volumes: {data: {name: other}}', { volumes: [{ dockerName: 'other' }] }),
  differs('volumes.*.external', 'volumes: {data: {external: true}}', 'even if `external`', {
    volumes: [{ dockerName: 'data', isExternal: true }],
  }),
  differs('volumes.*.external.name', 'volumes: {data: {external: {name: other}}}', 'even if `external`', {
    volumes: [{ dockerName: 'other', isExternal: true }],
  }),
  differs('volumes.*.labels', 'volumes: {data: {labels: {a: b}}}', 'has no `labels`'),
  noEffect('volumes.*.driver', 'volumes: {data: {driver: local}}'),
  refused('volumes.*.driver', 'volumes: {data: {driver: rclone}}', 'the cluster stores volumes itself'),
  asDocker(
    'volumes.*.driver_opts',
    localVolume('type: tmpfs, device: tmpfs, o: size=1m'),
    mounting({ type: 'tmpfs', device: 'tmpfs', o: 'size=1m' }),
  ),
  asDocker(
    'volumes.*.driver_opts',
    localVolume('type: ext4, device: /dev/disk/by-uuid/1'),
    mounting({ type: 'ext4', device: '/dev/disk/by-uuid/1' }),
  ),
  asDocker('volumes.*.driver_opts', localVolume('type: nfs, device: "nas:/data"'), {
    spec: { shares: [{ type: 'nfs', device: 'nas:/data' }] },
  }),
  asDocker('volumes.*.driver_opts', localVolume('type: none, o: bind, device: /srv'), {
    host: { Mounts: [{ Type: 'bind', Source: '/srv' }] },
  }),
  refused('volumes.*.driver_opts', localVolume('type: overlay, device: overlay'), 'expected type'),
);

function values(kind: 'secrets' | 'configs'): Account[] {
  const declared = (keys: string): string => `${kind}: {key: {${keys}}}`;
  const outside = (name: string) => ({ spec: { [kind]: [{ source: name }] }, values: [] });
  const EXTERNAL = "the cluster's own";
  return beside(
    webWith(`${kind}: [key]`),
    asDocker(under(`${kind}.*`, 'file name'), declared('file: key.txt, name: other'), {
      values: [{ name: 'other', text: 'from-file' }],
    }),
    asDocker(`${kind}.*.environment`, declared('environment: TOKEN'), { values: [{ text: 'from-variable' }] }),
    differs(`${kind}.*.external`, declared('external: true'), EXTERNAL, outside('key')),
    differs(`${kind}.*.external.name`, declared('external: {name: other}'), EXTERNAL, outside('other')),
    noEffect(`${kind}.*.labels`, declared('file: key.txt, labels: {a: b}')),
    refused(`${kind}.*.template_driver`, declared('file: key.txt, template_driver: golang'), 'as in Docker Compose'),
    ...(kind === 'configs'
      ? [asDocker('configs.*.content', declared('content: inline'), { values: [{ text: 'inline' }] })]
      : [
          refused('secrets.*.driver', declared('file: key.txt, driver: vault'), 'as in Docker Compose'),
          noEffect('secrets.*.driver_opts', declared('file: key.txt, driver_opts: {a: b}')),
        ]),
  );
}

export const PROJECT_KEYS: Account[] = [
  ...beside(
    webWith('user: a'),
    asDocker('name', 'name: other', { spec: { stack: 'other' } }),
    noEffect('version', 'version: "3.8"'),
  ),
  ...beside(
    webWith('models: [m]'),
    refused(
      under('models.*', 'name model context_size runtime_flags'),
      'models: {m: {name: a, model: b, context_size: 1, runtime_flags: [c]}}',
      'models: is not supported',
    ),
  ),
  asDocker(
    under('include[]', 'path env_file project_directory'),
    'include: [{path: other/web.yaml, env_file: who.env, project_directory: .}]',
    { config: { User: 'included' }, spec: { env: { A: 'quoted' } } },
  ),
  ...VOLUMES,
  ...values('secrets'),
  ...values('configs'),
];

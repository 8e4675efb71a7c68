import { expect, it } from 'vitest';
import { findLeftData, serviceDataOf } from '#features/applications/compose/service/left-data.ts';
import { serviceMounts, translateProject } from '#features/applications/compose/translate/stack.ts';
import { type KnownVolumes, namedVolumesOf, planMounts } from '#features/data/project-volumes/document.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { load } from './project.ts';

/** By service: its mounts, separated by spaces. */
type Services = Readonly<Record<string, string>>;

const VOLUMES = { a: {}, b: {}, alias: { name: 'shop_a' } };

function deployment(services: Services, knownVolumes: KnownVolumes = {}, volumes: object = VOLUMES) {
  const entries = Object.entries(services).map(([name, mounts]) => [
    name,
    { image: 'db', volumes: mounts.split(' ').filter(Boolean) },
  ]);
  const project = { ...load(JSON.stringify({ services: Object.fromEntries(entries), volumes })), knownVolumes };
  const plan = planMounts(project, serviceMounts(project));
  const specs = translateProject(project, plan).tasks.map(({ spec }) => spec);
  return { data: serviceDataOf(specs), volumes: { ...knownVolumes, ...namedVolumesOf(plan) }, plan };
}

/** Every mount of `from` has data, and so has the volume that the image of `db` declares at /image. */
function findings(from: Services, to: Services, { hasImageVolume = false, isOnlyRemounted = false } = {}): string[] {
  const before = deployment(from);
  const after = deployment(to, before.volumes);
  return findLeftData({
    before: before.data,
    after: after.data,
    services: Object.keys(to),
    withData: new Set(before.data.flatMap(({ mounts }) => mounts.map(({ volume }) => volume))),
    imageVolumes: new Map(hasImageVolume ? [['shop-db', [imageVolumeAt('/image').name]]] : []),
    seeded: new Set(after.plan.holdings.flatMap(({ volume, seed }) => (seed ? volume : []))),
    onlyRemounted: isOnlyRemounted ? ['shop-db'] : [],
    volumes: after.volumes,
    binds: {},
  });
}

it.each<[string, Services, Services, RegExp]>([
  ["a volume's key is renamed", { db: 'a:/data' }, { db: 'b:/data' }, /db:\/data would start without.*name: shop_a/],
  ['the key and the path change', { db: 'a:/data' }, { db: 'b:/new' }, /db:\/new is new.*shop_a/],
  ['the key and the service change', { db: 'a:/data' }, { pg: 'b:/data' }, /pg:\/data is new.*shop_a/],
  ["a bind's path changes", { db: './data/db:/data' }, { db: './storage:/data' }, /db:\/data would start without/],
  ['a folder above a bind is bound', { db: './x/db:/data' }, { db: './x/db:/data ./x:/all:ro' }, /db:\/data would/],
  ['a bind replaces a volume', { db: 'a:/data' }, { db: './data:/data' }, /db:\/data would start without.*volume cp/],
  ['a host path changes', { db: '/srv/old:/data' }, { db: '/srv/new:/data' }, /the files in \/srv\/old/],
  ['a service with an anonymous volume is renamed', { db: '/data' }, { pg: '/data' }, /pg:\/data is new.*db:\/data/],
  ["an anonymous volume's path changes", { db: '/data' }, { db: '/new' }, /db:\/new is new.*db:\/data/],
])('finds the data that is left when %s', (_, from, to, message) => {
  expect(findings(from, to)).toContainEqual(expect.stringMatching(message));
});

it.each<[string, Services, Services]>([
  ['a key is renamed and keeps its name', { db: 'a:/data' }, { db: 'alias:/data' }],
  ['a service is renamed', { db: 'a:/data' }, { pg: 'a:/data' }],
  ['a volume is added', { db: 'a:/data' }, { db: 'a:/data b:/more' }],
  ['a volume is dropped', { db: 'a:/data b:/more' }, { db: 'a:/data' }],
  ['a service is dropped', { db: 'a:/data', cache: 'b:/data' }, { db: 'a:/data' }],
  ['a volume gets another path with other changes', { db: 'a:/data' }, { db: 'a:/new' }],
  ['a read-only bind changes', { db: './old:/conf:ro' }, { db: './new:/conf:ro' }],
])('finds nothing when %s', (_, from, to) => {
  expect(findings(from, to)).toEqual([]);
});

it('finds the path that an otherwise unchanged service would find empty', () => {
  expect(findings({ db: 'a:/data' }, { db: 'a:/date' }, { isOnlyRemounted: true })).toEqual([
    expect.stringContaining('db:/data would be empty'),
  ]);
});

it("finds an image's volume that a new mount hides, or that a renamed service leaves", () => {
  const hasImageVolume = true;
  expect(findings({ db: '' }, { db: 'a:/image' }, { hasImageVolume }).join()).toContain("its image's volume");
  expect(findings({ db: '' }, { pg: '' }, { hasImageVolume }).join()).toContain('keep the name db');
  expect(findings({ db: '' }, { db: 'a:/other' }, { hasImageVolume })).toEqual([]);
});

it('stores a volume by its name, whatever its key is', () => {
  const { volumes: known } = deployment({ db: 'a:/data' });
  const storedAs = (key: string, fields: object) =>
    deployment({ db: `${key}:/data` }, known, { [key]: fields }).plan.holdings[0]?.volume;
  expect(storedAs('new', { name: 'shop_a' })).toBe('shop_a');
  expect(storedAs('new', { name: 'shop_a', external: true })).toBe('shop_a');
  expect(storedAs('a', { name: 'other' })).not.toBe('shop_a');
});

import { describe, expect, it } from 'vitest';
import type { FolderLink } from '#core/state/adoptions.ts';
import { commonDevices } from '#features/applications/compose/core/shared-folders.ts';
import type { Project } from '#features/applications/compose/loader/load-project.ts';
import { serviceDataOf } from '#features/applications/compose/service/left-data.ts';
import { withChoices } from '#features/applications/compose/translate/adoption.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { requiredGrants } from '#model/host-access.ts';
import { load } from './project.ts';

const MEDIA: FolderLink = { source: '/mnt/media', folder: 'folder-media', hostPath: '/mnt/media', subPath: '' };
const COVERS: FolderLink = { source: 'covers', isVolume: true, folder: 'folder-covers', hostPath: '/v/c', subPath: '' };

const project = (services: object, more: Partial<Project> = {}): Project => ({
  ...load(JSON.stringify({ services, volumes: { covers: { external: true } } })),
  folderLinks: [MEDIA, COVERS],
  ...more,
});
const app = (volumes: string[], fields = {}) => ({ image: 'app', volumes, ...fields });
const specsOf = (one: Project) => translateProject(one).tasks.map(({ spec }) => spec);

describe('a mount of a shared folder', () => {
  it('is a part of its volume, forms no group, and needs the grant of the path', () => {
    const specs = specsOf(project({ a: app(['/mnt/media/tv:/tv:ro', 'covers:/c']), b: app(['/mnt/media:/m']) }));
    expect(specs.map(({ volumes }) => volumes.map(({ from, subPath }) => `${from}:${subPath}`))).toEqual([
      ['folder-media:content/tv', 'folder-covers:content'],
      ['folder-media:content'],
    ]);
    expect(specs.map(requiredGrants)).toEqual([['/mnt/media/tv:ro', '/v/c'], ['/mnt/media']]);
    expect(specs.map(({ group, backup, binds }) => group ?? backup ?? binds)).toEqual([undefined, undefined]);
  });

  it("is not the stack's own data", () => {
    const [data] = serviceDataOf(specsOf(project({ a: app(['/mnt/media/tv:/tv']) })));
    expect(data?.mounts).toEqual([{ target: '/tv', volume: '/mnt/media/tv' }]);
  });

  it('follows the link that adopt has stored, wherever the project is', () => {
    const link = { source: '../films', folder: 'folder-media', hostPath: '/mnt/media/tv', subPath: 'tv' };
    const choices = { replication: true, binds: [], volumes: [], folderLinks: [link] };
    const [spec] = specsOf(withChoices(project({ a: app(['../films/new:/new']) }, { folderLinks: [] }), choices));
    expect(spec?.volumes).toMatchObject([{ subPath: 'content/tv/new', importedFrom: '/mnt/media/tv/new' }]);
  });

  it.each([
    ['has a device', app(['/mnt/media/tv:/tv:ro'], { devices: ['/dev/dri'] })],
    ['writes a path of its machine', app(['/srv/own:/own', '/mnt/media/tv:/tv:ro'])],
    ['pins the mount', app(['/mnt/media/tv:/tv:ro'], { 'x-task-org': { mounts: { '/tv': 'pinned' } } })],
  ])('is the live folder for a service that %s, so that the others can fail over', (_, service) => {
    const [tied, free] = specsOf(project({ a: service, b: app(['/mnt/media/new:/new']) }));
    expect(tied).toMatchObject({ volumes: [], onNodeLoss: 'wait' });
    expect(tied?.binds?.at(-1)).toMatchObject({ source: '/mnt/media/tv', readOnly: true, pinned: true });
    expect(free).toMatchObject({ volumes: [{ from: 'folder-media' }], onNodeLoss: 'reschedule' });
  });

  it('is the volume for a service whose devices every machine has', () => {
    const follows = (devices: string[], ...machines: (string[] | undefined)[]) => {
      const peers = new Map(machines.map((_, nodeId) => [nodeId, { nodeId }]));
      const facts = new Map(machines.flatMap((devices, id) => (devices ? [[id, { resources: { devices } }]] : [])));
      const known = { commonDevices: commonDevices({ peers } as never, facts as never) };
      return specsOf(project({ a: app(['/mnt/media:/m'], { devices }) }, known))[0]?.volumes.length === 1;
    };
    const tun = ['/dev/net/tun'];
    const both = [...tun, '/dev/dri'];
    expect([follows(both, both, both), follows(both, both, undefined), follows(tun, both)]).toEqual([true, true, true]);
    expect([follows(both, both, both, tun), follows(both, both)]).toEqual([false, false]);
  });

  it('never replaces data that the stack has itself', () => {
    const own = { importedBinds: ['/mnt/media/tv'], knownVolumes: { shop_covers: { name: 'covers' } } };
    const [spec] = specsOf(project({ a: app(['/mnt/media/tv:/tv', 'covers:/c']) }, own));
    expect(spec?.volumes.map(({ from }) => from)).toEqual([undefined, undefined]);
  });
});

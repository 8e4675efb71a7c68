import { describe, expect, it } from 'vitest';
import type { Project } from '../../../src/features/compose/loader/load-project.ts';
import { chosenKind, withChoices } from '../../../src/features/compose/translate/adoption.ts';
import { translateProject } from '../../../src/features/compose/translate/stack.ts';
import { load } from './project.ts';

const service = (volumes: string[], mounts?: object) => ({ image: 'app', volumes, 'x-task-org': { mounts } });
const project = (services: object, rest = {}): Project => load(JSON.stringify({ services, ...rest }));
const kinds = (loaded: Project, name: string) =>
  loaded.services.get(name)?.volumes?.map((mount) => chosenKind(loaded, mount));
const refusal = (message: string) =>
  expect.objectContaining({ details: [expect.objectContaining({ message: expect.stringContaining(message) })] });

describe('x-task-org.mounts', () => {
  it('gives a kind to every mount of the same source', () => {
    const loaded = project({
      a: service(['/srv/a:/config', '/mnt/media:/media', '/cache'], { '/config/': 'pinned', '/cache': 'replicated' }),
      b: service(['/srv/a/:/other:ro', '/cache']),
    });
    expect(kinds(loaded, 'a')).toEqual(['pinned', undefined, 'replicated']);
    expect(kinds(loaded, 'b')).toEqual(['pinned', undefined]);
  });

  it('takes precedence over the choices of adopt', () => {
    const loaded = project({ a: service(['/srv/a:/a', '/srv/b:/b', './c:/c'], { '/a': 'live' }) });
    const binds = [
      { path: '/srv/a', as: 'replicated' as const },
      { path: '/srv/b', as: 'copied' as const },
      { path: 'c', as: 'host' as const },
    ];
    const chosen = withChoices(loaded, { replication: true, binds, volumes: [] });
    expect(kinds(chosen, 'a')).toEqual(['live', 'copied', undefined]);
  });

  it.each([
    ['mounts nothing at /confg', { a: service(['/srv/a:/config'], { '/confg': 'pinned' }) }],
    ['from its volumes: /config', { a: service(['/srv/a:/config'], { '/srv/a': 'pinned' }) }],
    ['expected one of replicated, copied', { a: service(['/srv/a:/config'], { '/config': 'moved' }) }],
    [
      '/srv/a cannot be shared here and pinned at a:/x',
      { a: service(['/srv/a:/x'], { '/x': 'pinned' }), b: service(['/srv/a:/y'], { '/y': 'shared' }) },
    ],
  ])('refuses with "%s"', (message, services) => {
    expect(() => project(services)).toThrow(refusal(message));
  });

  it('is refused at the top level', () => {
    const loaded = project({ a: service([]) }, { 'x-task-org': { mounts: {} } });
    expect(() => translateProject(loaded)).toThrow(refusal('mounts belong to one service'));
  });
});

import { describe, expect, it } from 'vitest';
import { withChoices } from '#features/applications/compose/translate/adoption.ts';
import { liveBinds, pathsToImport } from '#features/applications/compose/translate/mount-kinds.ts';
import { serviceMounts, translateProject } from '#features/applications/compose/translate/stack.ts';
import { MOUNTED, planMounts } from '#features/data/project-volumes/document.ts';
import { load } from './project.ts';

const LIVE = { 'x-task-org': { mounts: { '/in': 'live' } } };
const project = (volumes: string[], fields: object = LIVE) =>
  load(
    JSON.stringify({
      services: { app: { image: 'app', restart: 'always', volumes, ...fields } },
      volumes: { data: {} },
    }),
  );

describe('a bind of the kind live', () => {
  it.each([
    ['use task-org volume mount', ['data:/in']],
    ['remove :ro', ['./in:/in:ro']],
    ["holds the project's files", ['.:/in']],
    ['inside the bind', ['./data/in:/in', './data:/data']],
  ])('is refused with "%s"', (message, volumes) => {
    const details = [expect.objectContaining({ message: expect.stringContaining(message) })];
    expect(() => translateProject(project(volumes))).toThrow(expect.objectContaining({ details }));
  });

  it('is imported if its path is absolute', () => {
    expect(pathsToImport(project(['/srv/in:/in']))).toEqual(['/srv/in']);
  });

  it('is remembered from adopt', () => {
    const choices = { replication: true, binds: [], live: ['in'], volumes: [] };
    expect(liveBinds(withChoices(project(['./in:/in', './other:/other'], {}), choices))).toMatchObject([
      { target: '/in' },
    ]);
  });

  it('keeps its deployed files while it is mounted', () => {
    const loaded = project(['./in:/in']);
    const source = liveBinds(loaded)[0]?.source ?? '';
    const plan = (digest: string, rest = {}) =>
      planMounts({ ...loaded, ...rest }, serviceMounts(loaded), new Map([[source, digest]]));
    const first = plan('first');
    const deployed = [{ name: `${loaded.name}-app`, service: 'app', volumes: first.fields.get('app')?.volumes ?? [] }];
    expect(plan(MOUNTED, { deployed }).fields).toEqual(first.fields);
    expect(plan('edited', { deployed }).fields).not.toEqual(first.fields);
  });
});

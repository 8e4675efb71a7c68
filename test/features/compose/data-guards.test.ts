import { expect, it } from 'vitest';
import { keptByDocker } from '../../../src/features/compose/cli/down.ts';
import { serviceMounts } from '../../../src/features/compose/translate/stack.ts';
import { abandonedBinds } from '../../../src/features/mounts/client.ts';
import { planMounts } from '../../../src/features/mounts/document.ts';
import { load, web } from './project.ts';

const fileOf = (mounts: string): string =>
  `${web(`volumes: ${JSON.stringify(mounts.split(' '))}`)}\nvolumes: {own: {}, ext: {external: true}}`;

function planOf(mounts: string) {
  const project = load(fileOf(mounts));
  return planMounts(project, serviceMounts(project));
}
const volumesOf = (mounts: string): string[] => planOf(mounts).holdings.map(({ volume }) => volume);

it('down -v names writable binds and external volumes, and binds also without the file', () => {
  const mounts = './db:/a ./conf:/b:ro own:/c ext:/d /anonymous';
  const kept = (text?: string) =>
    keptByDocker('shop', volumesOf(mounts), {
      cwd: '/shop',
      environment: {},
      readFile: (path) => (path === '/shop/compose.yaml' ? text : undefined),
    });
  expect(kept(fileOf(mounts))).toEqual(['/shop/db', 'the external volume ext']);
  expect(kept()).toEqual([expect.stringContaining('shop-db-'), expect.stringContaining('shop-conf-')]);
});

it.each([
  ['./data/db:/a', './storage:/a', true],
  ['./data/db:/a', './data/db:/a ./data:/backup:ro', true],
  ['./data/db:/a ./data:/b', './data/db:/a', true],
  ['./db:/a', './db:/elsewhere ./new:/b', false],
  ['./db:/a ./old:/b', './db:/a ./conf:/b:ro', false],
  ['own:/a /anonymous', './db:/a', false],
])('from %s to %s, data of a bind is left behind: %s', (before, after, isAbandoned) => {
  expect(abandonedBinds(planOf(after), volumesOf(before)) !== undefined).toBe(isAbandoned);
});

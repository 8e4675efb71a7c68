import { expect, it } from 'vitest';
import { generateProject } from './project.ts';
import { formatSteps, generateSteps, KINDS, parseSteps, shorterLists } from './steps.ts';

const SEEDS = Array.from({ length: 100 }, (_, index) => `seed.${index}`);
const stepsOf = (seed: string) => generateSteps(seed, generateProject(seed), 12);

it('a seed gives the same project and steps, and another seed others', () => {
  expect(generateProject('a')).toEqual(generateProject('a'));
  expect(stepsOf('a')).toEqual(stepsOf('a'));
  expect(new Set(SEEDS.map((seed) => formatSteps(stepsOf(seed)))).size).toBe(SEEDS.length);
});

it('every kind of step, mount and service occurs', () => {
  const services = SEEDS.flatMap((seed) => generateProject(seed).services);
  expect(new Set(SEEDS.flatMap(stepsOf).map(({ kind }) => kind))).toEqual(new Set(KINDS));
  expect(new Set(services.flatMap(({ places }) => places))).toEqual(
    new Set(['named', 'shared', 'anonymous', 'image', 'bind', 'own']),
  );
  expect(new Set(services.map(({ role, exitCode }) => `${role} ${exitCode}`))).toEqual(
    new Set(['server 0', 'worker 0', 'one-shot 0', 'one-shot 1']),
  );
});

it('printed steps are read back, and an impossible one is refused', () => {
  for (const seed of SEEDS)
    expect(parseSteps(formatSteps(stepsOf(seed)), generateProject(seed))).toEqual(stepsOf(seed));
  expect(() => parseSteps('up,power-cut:web,stop', generateProject('a'))).toThrow(/'stop' is not possible.*: return$/);
});

it('shorter lists are possible, keep the last step, and begin with the shortest', () => {
  const project = generateProject('a');
  const steps = parseSteps('up,power-cut:web,return,stop,start', project);
  expect(shorterLists(steps, project).map(formatSteps)).toEqual(['up,stop,start']);
  const lists = shorterLists(parseSteps('up,restart,recreate,crash:web', project), project);
  expect(lists.map(formatSteps)).toEqual(['up,crash:web', 'up,recreate,crash:web', 'up,restart,crash:web']);
});

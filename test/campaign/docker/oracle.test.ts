import { describe, expect, it } from 'vitest';
import {
  type Answer,
  NO_HISTORY,
  type Observation,
  type Outcome,
  type Visit,
  withDocker,
  withOurs,
  withStep,
} from './history.ts';
import { judge, LAN, OTHER_SITE, OUTSIDER, type Rule } from './oracle.ts';
import { type Place, plainService, type Service } from './project.ts';
import { after, atStart, type Step } from './steps.ts';

interface Scene extends Partial<Omit<Outcome, 'situation'>> {
  readonly docker?: Partial<Observation>;
  readonly ours?: Partial<Observation>;
}

const NOTHING: Observation = { visits: {}, reach: [], calls: [], folder: undefined };
const SUCCESS = { docker: 0, ours: 0 };
const on = (kind: Step['kind']): Step => ({ kind, service: 'app' });

/** The rules that the last scene breaks, in a project with the one service `app`. A scene without a step is an `up`. */
function broken(traits: Partial<Service>, ...scenes: Scene[]): Rule[] {
  const services = [{ ...plainService('app', 'server'), ...traits }];
  let situation = atStart({ services, hasNetworks: false, waits: false, edition: 0 });
  let history = NO_HISTORY;
  let rules: Rule[] = [];
  for (const { docker, ours, step = { kind: 'up' } as const, ...rest } of scenes) {
    situation = after(situation, step);
    const outcome = { step, situation, ...rest };
    const seen = { docker: { ...NOTHING, ...docker }, ours: { ...NOTHING, ...ours } };
    history = withDocker(withStep(history, outcome), seen.docker);
    rules = judge(outcome, seen, history).map(({ rule }) => rule);
    history = withOurs(history, seen.ours);
  }
  return rules;
}

/** The service has these records, one for each letter, of which it has just saved the last. */
function has(tokens: string, place: Place = 'named', more: Partial<Visit> = {}): Pick<Observation, 'visits'> {
  const records = { [place]: [...tokens] };
  return { visits: { app: { token: tokens.slice(-1), version: '1.0', saved: [place], records, files: '', ...more } } };
}
const both = (seen: Partial<Observation>): Scene => ({ docker: seen, ours: seen });

describe('data', () => {
  const named = { places: ['named'] } as const;
  const cut = { step: on('power-cut'), hit: ['app'] };

  it('ours owes what Docker still has, and nothing that Docker has deleted', () => {
    expect(broken(named, both(has('a')), both(has('ab')))).toEqual([]);
    expect(broken(named, both(has('a')), { docker: has('ab'), ours: has('b') })).toEqual(['lost-write']);
    expect(broken(named, both(has('a')), both(has('b')))).toEqual([]);
    expect(broken(named, both(has('a')), { docker: has('b'), ours: has('ab') })).toEqual(['deleted-data']);
    expect(broken(named, { docker: has('a'), ours: has('a', 'named', { saved: [] }) })).toEqual(['failed-write']);
  });

  it('it also owes writes while Docker is off, and those that only it has acknowledged', () => {
    expect(broken(named, both(has('a')), { ...cut, ours: has('b') })).toEqual(['lost-write']);
    const back = { step: on('return'), docker: has('ac') };
    expect(broken(named, both(has('a')), { ...cut, ours: has('ab') }, { ...back, ours: has('abc') })).toEqual([]);
    expect(broken(named, both(has('a')), { ...cut, ours: has('ab') }, { ...back, ours: has('ac') })).toEqual([
      'lost-write',
    ]);
  });

  it('a write on the minority side of a partition counts', () => {
    const partition = { step: on('partition'), hit: ['app'], lateVisits: has('ax').visits };
    expect(broken(named, both(has('a')), { ...partition, ...both(has('ab')) })).toEqual(['lost-write']);
  });

  it("a container's own files may be left behind by a failover, but not by a reboot", () => {
    const own = { places: ['own'] } as const;
    const lost = { docker: has('ab', 'own'), ours: has('b', 'own') };
    expect(broken(own, both(has('a', 'own')), cut, { step: on('return'), ...lost })).toEqual([]);
    expect(broken(own, both(has('a', 'own')), { step: on('reboot'), ...lost })).toEqual(['lost-write']);
  });
});

describe('reach', () => {
  const gets = (client: string, ...answers: Answer[]): Partial<Observation> => ({
    reach: [{ client, service: 'app', port: 'published', answers }],
  });

  it.each<[string, Answer[], Answer[], Rule[]]>([
    [LAN, ['itself'], ['itself', 'itself'], []],
    [LAN, ['closed'], ['closed', 'itself'], ['open-port']],
    [LAN, ['itself'], ['itself', 'closed'], ['closed-port']],
    [OUTSIDER, ['itself'], ['itself', 'another address'], ['client-address']],
    [OTHER_SITE, [], ['itself'], ['open-port']],
  ])('%s gets %j under Docker and %j from ours: %j', (client, docker, ours, rules) => {
    expect(broken({}, { docker: gets(client, ...docker), ours: gets(client, ...ours) })).toEqual(rules);
  });

  it("while Docker's machine is off, its last answers count", () => {
    const cut = { step: on('power-cut'), ours: gets(LAN, 'itself') };
    expect(broken({}, both(gets(LAN, 'closed')), cut)).toEqual(['open-port']);
  });
});

describe('behaviour', () => {
  const calls = (instances: string): Partial<Observation> => ({
    calls: [...instances].map((instance) => ({ service: 'app', instance })),
  });

  it('a one-shot service runs, and no more often than under Docker', () => {
    const oneShot = { role: 'one-shot' } as const;
    expect(broken(oneShot, { docker: calls('ab'), ours: calls('a') })).toEqual([]);
    expect(broken(oneShot, { docker: calls('a'), ours: calls('ab') })).toEqual(['more-calls']);
    expect(broken(oneShot, { docker: calls('a') })).toEqual(['no-call']);
  });

  it('workers follow each other', () => {
    expect(broken({ role: 'worker' }, { ours: calls('aaababbcc') })).toEqual([]);
    expect(broken({ role: 'worker' }, { ours: calls('aababab') })).toEqual(['two-workers']);
  });

  it("a service runs where Docker's does not only if it ran when the machine went down", () => {
    const reboot = { step: on('reboot'), ours: has('ab') };
    expect(broken({}, both(has('a')), reboot)).toEqual([]);
    expect(broken({}, both(has('a')), reboot, { exitCodes: { docker: 1, ours: 1 }, ours: has('abc') })).toEqual([]);
    expect(broken({}, both(has('a')), reboot, both(has('abc')), { ours: has('abcd') })).toEqual(['running']);
    expect(broken({}, both(has('a')), { step: on('crash'), ours: has('ab') })).toEqual(['running']);
    expect(broken({}, both(has('a')), reboot, { step: on('crash'), ours: has('abc') })).toEqual(['running']);
    expect(broken({}, both(has('a')), reboot, { step: on('stop'), ours: has('abc') })).toEqual(['running']);
  });

  it('it answers with the same version, unless its machine is away', () => {
    expect(broken({}, { docker: has('a') })).toEqual(['not-running']);
    expect(broken({}, both(has('a')), { step: on('partition'), docker: has('ab') })).toEqual([]);
    expect(broken({}, { docker: has('a'), ours: has('a', 'named', { version: '2.0' }) })).toEqual(['version']);
  });

  it('commands fail alike, but ours may report a version that crashes', () => {
    expect(broken({}, { exitCodes: { docker: 18, ours: 1 } })).toEqual([]);
    expect(broken({}, { exitCodes: { docker: 0, ours: 1 } })).toEqual(['exit-code']);
    expect(broken({ tag: 'crashing' }, { exitCodes: { docker: 0, ours: 1 } })).toEqual([]);
    expect(broken({ tag: 'missing' }, { exitCodes: { docker: 1, ours: 0 } })).toEqual(['exit-code']);
  });
});

describe('files', () => {
  const stale = { docker: has('a', 'named', { files: 'new' }), ours: has('a'), exitCodes: SUCCESS };

  it('an edit that a reload does not show is a difference of live folders, and after up a fault', () => {
    expect(broken({}, { step: on('reload'), ...stale })).toEqual(['live-folder']);
    expect(broken({}, { step: on('reload'), ...stale }, stale)).toEqual(['files']);
  });

  it("the host must see the container's writes", () => {
    const inFolder = { ...has('ab', 'bind'), folder: { app: ['a', 'b'] } };
    const bind = { places: ['bind'] } as const;
    expect(broken(bind, both(has('a', 'bind')), both(inFolder))).toEqual([]);
    expect(broken(bind, both(has('a', 'bind')), { docker: inFolder, ours: { ...inFolder, folder: {} } })).toEqual([
      'live-folder',
    ]);
  });
});

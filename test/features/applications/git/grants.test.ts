import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { needsComparison, revisionOf } from '#features/applications/git/core/link-state.ts';
import { viewLink } from '#features/applications/git/core/views.ts';
import { fetchStates, links } from '#features/applications/git/model.ts';
import { permitOfPush } from '#features/applications/git/service/access.ts';
import { LIMITED_ROUTES, permitOf } from '#features/cluster/api-access/scope-routes.ts';
import { presentAccess, type StackLookups } from '#features/cluster/api-access/service.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { editedShop, some } from '../stack-updates/edited-shop.ts';

const lookups: StackLookups = { stacks: () => new Map(), secret: () => undefined, seedPrefix: () => 'files-' };
const bind = (source: string, readOnly = false, more = {}) => ({
  binds: [{ source, target: '/m', readOnly, ...more }],
});
const network = (fields: object) => ({ networks: [{ name: 'proxy', aliases: [], ...fields }] });

/** Each kind of access, with its entry. */
const KINDS: [entry: string, fields: object][] = [
  ['volumes: /srv/media', bind('/srv/media')],
  ['volumes: /srv/media (read-only)', bind('/srv/media', true)],
  ['volumes: /srv/media/films', bind('/srv/media/films')],
  ['volumes: /srv/media (rshared)', bind('/srv/media', false, { propagation: 'rshared' })],
  ["volumes: '/srv/media (read-only)'", bind('/srv/media (read-only)')],
  ['volumes: docker.sock (filtered)', { socketView: ['/var/run/docker.sock'] }],
  ['volumes: media', { volumes: [{ name: 'media', path: '/media', readOnly: false }] }],
  ['cap_add: NET_ADMIN', { capAdd: ['NET_ADMIN', 'CHOWN'] }],
  ['devices: /dev/dri', { devices: ['/dev/dri'] }],
  ['network_mode: host', { networks: [{ name: 'host', aliases: [] }] }],
  ["networks: proxy (Docker's on n1)", network({ dockerOn: 'n1' })],
  ['networks: proxy (name example.org)', network({ aliases: ['example.org'] })],
  ['oom_score_adj: -500', { oomScoreAdj: -500 }],
  ['privileged: true', { privileged: true }],
  ['security_opt: apparmor=unconfined', { securityOpt: ['apparmor=unconfined'] }],
  ['labels: task-org.external-data=true', { labels: { 'task-org.external-data': 'true', other: 'free' } }],
  ['x-task-org.priority: 5', { priority: 5 }],
];

/** The stack `shop` with one service that has these fields. It follows a repository. */
function shopWith(fields: object) {
  const s = editedShop({ app: fields });
  const { state } = s;
  s.must({ type: 'setting.set', key: VERSION_SETTING, value: '14' });
  const repository = { name: 'home', url: 'x:y', ref: 'HEAD', paths: [], pollMs: 60_000, policy: {} };
  s.accept('git.put', { repository: { ...repository, sealed: new Uint8Array() } });
  const commit = { id: 'c'.repeat(40), subject: '' };
  const stacks = [{ stack: 'shop', path: 'shop', digest: 'd'.repeat(32) }];
  const polled = { name: 'home', version: some(fetchStates.get(state, 'home')).version, served: 0 };
  s.accept('git.polled', { ...polled, scan: { id: commit.id, commit, stacks, warnings: [] } });
  const scope = { stacks: ['shop'], state, lookups };
  const link = () => some(links.get(state, 'shop'));
  const next = (changes: object): TaskSpec => ({ ...s.task('app').spec, image: 'app:2', ...changes });
  const refusalOf = (check: () => void): string => {
    try {
      check();
      return '';
    } catch (error) {
      expect(error).toMatchObject({ code: 'forbidden' });
      return (error as Error).message;
    }
  };
  return {
    ...{ ...s, link, present: () => presentAccess(scope, 'shop') },
    grant: (access = presentAccess(scope, 'shop')) => s.send('git.set-grant', { stack: 'shop', access, by: 'ann' }),
    /** What a commit with a new image and these changes lacks. */
    missing: (changes = {}) => refusalOf(() => permitOfPush(state, lookups, 'shop', link())([next(changes)])),
    forToken: (changes = {}) => refusalOf(() => permitOf(scope, 'shop')([next(changes)])),
  };
}

describe('a grant', () => {
  test("is needed for another task's volume, even one that is named like the stack's own", () => {
    const shop = shopWith({});
    const fields = { volumes: [{ name: 'shop_tv', path: '/tv', readOnly: true, from: 'tv' }] };
    expect(shop.missing(fields)).toBe('volumes: shop_tv (of task tv) (read-only)');
    expect(shop.forToken(fields)).toContain('shop_tv is a volume of the task tv');
  });

  test.each(KINDS)("names %s in Compose's words, and lets commits keep it", (entry, fields) => {
    const shop = shopWith(fields);
    expect([shopWith({}).missing(fields), shop.present()]).toEqual([entry, [entry]]);
    shop.grant();
    expect(shop.missing()).toBe('');
  });

  test('covers no other access, except reading a path that may be written', () => {
    for (const [granted, fields] of KINDS) {
      const shop = shopWith(fields);
      shop.grant();
      const passing = KINDS.filter(([, other]) => shop.missing(other) === '').map(([entry]) => entry);
      expect(passing).toEqual([granted, ...(granted === 'volumes: /srv/media' ? [`${granted} (read-only)`] : [])]);
    }
  });

  test('covers a log driver with the same options in any order, and with no others', () => {
    const logging = (options: object) => ({ logging: { driver: 'syslog', options } });
    const shop = shopWith(logging({ tag: 'a', 'syslog-facility': 'local0' }));
    shop.grant();
    expect(shop.missing(logging({ 'syslog-facility': 'local0', tag: 'a' }))).toBe('');
    expect(shop.missing(logging({ tag: 'a' }))).toMatch(/^logging: syslog \(options /);
  });

  test("lets a new service use the stack's access", () => {
    const shop = shopWith({ ...bind('/srv/media'), ...network({ dockerOn: 'n1' }) });
    shop.grant();
    expect(shop.missing({ name: 'shop-worker', service: 'worker' })).toBe('');
  });

  test('does not cover what the stack has gained outside git, even if a commit drops it', () => {
    const shop = shopWith({ ...bind('/srv/media'), privileged: true });
    shop.grant(['volumes: /srv/media']);
    expect(shop.missing({ privileged: undefined })).toBe('privileged: true');
  });

  test('is needed for exactly what a limited token is refused', async () => {
    const fields = fc
      .subarray(KINDS, { maxLength: 2 })
      .map((kinds) => Object.assign({}, ...kinds.map(([, one]) => one)));
    await fc.assert(
      fc.property(fields, fields, (deployed, changes) => {
        const shop = shopWith(deployed);
        expect(shop.missing(changes) === '').toBe(shop.forToken(changes) === '');
      }),
      { seed: 1, numRuns: 150 },
    );
  });

  test('has a held stack compared again, is listed with its author, and ends when it is revoked', () => {
    const shop = shopWith(bind('/srv/media'));
    const held = () => ({ stack: 'shop', stamp: shop.link().stamp, state: 'held', reason: '' });
    shop.accept('git.compared', { ...held(), revision: revisionOf(shop.state, 'shop') });
    expect(needsComparison(shop.state, 'shop', shop.link())).toBe(false);
    shop.grant();
    expect(needsComparison(shop.state, 'shop', shop.link())).toBe(true);
    expect(viewLink(shop.state, 'shop', shop.link()).grant).toMatchObject({ access: shop.present(), by: 'ann' });
    const late = held();
    shop.grant([]);
    expect([shop.link().grant, shop.missing()]).toEqual([undefined, 'volumes: /srv/media']);
    expect([shop.send('git.compared', late), shop.grant([])]).toMatchObject([{ code: 'stale' }, { code: 'not_found' }]);
    expect(shop.state.events.slice(-2).map(({ type }) => type)).toEqual(['git.granted', 'git.revoked']);
  });

  test('cannot be given by a limited token', () => {
    expect(Object.keys(LIMITED_ROUTES).filter((route) => route.includes('/git/stacks'))).toEqual([]);
  });
});

import { describe, expect, it } from 'vitest';
import { links as gitLinks } from '#features/applications/git/model.ts';
import { tableOf } from '#core/state/descriptors.ts';
import { machineSites, origins } from '#features/network/service-network/core.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { at, DB, feature, sites, twoHomes, VM } from './fixtures.ts';

const SHOP = { db: DB };
const RULES = { digest: 'rules' };

describe('a port answers on the LAN where it was deployed', () => {
  it('and neither on a VM nor in another home with the same subnet', () => {
    const cluster = twoHomes();
    cluster.up('shop', 'a', SHOP);
    cluster.submit('solo', 'x', { ...DB, ports: [{ host: 80, container: 80, protocol: 'tcp' }] });
    expect([cluster.open('shop-db'), cluster.open('solo')]).toEqual([['a', 'b'], ['x']]);
  });

  it('and on the machines that publishOn names, without a new replica', () => {
    const cluster = twoHomes();
    cluster.up('shop', 'a', SHOP);
    cluster.up('shop', 'a', { db: { ...DB, publishOn: ['vm'] } });
    expect(cluster.open('shop-db')).toEqual(['a', 'b', 'vm']);
    cluster.up('shop', 'a', { db: { ...DB, publishOn: 'all' } });
    expect(cluster.open('shop-db')).toEqual(['a', 'b', 'vm', 'x']);
    expect(taskNamed(cluster.state, 'shop-db')?.specVersion).toBe(1);
  });

  it('also if a later up through the VM adds the port', () => {
    const cluster = twoHomes();
    cluster.up('shop', 'a', { app: { ...DB, ports: [] } });
    cluster.up('shop', 'vm', SHOP);
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
  });

  it('until the task is removed', () => {
    const cluster = twoHomes();
    cluster.submit('db', 'a');
    cluster.run({ type: 'task.remove', taskId: taskNamed(cluster.state, 'db')?.id ?? expect.unreachable() });
    expect(origins.all(cluster.state).size).toBe(0);
    cluster.submit('db', 'vm');
    expect(cluster.open('db')).toEqual(['vm']);
  });

  it('for git, where the repository was added', () => {
    const cluster = twoHomes();
    const repository = { name: 'r', url: 'https://example.org/r', ref: 'main', paths: [], sealed: new Uint8Array(1) };
    cluster.run(feature('git.put', { repository }), 'b');
    tableOf(cluster.state, gitLinks.prefix).set('shop', { repository: 'r' });
    cluster.up('shop', 'vm', SHOP);
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
  });
});

describe('the site lasts', () => {
  it('for a machine that joins after the deploying one has died, or was removed', () => {
    const cluster = twoHomes();
    cluster.up('shop', 'a', SHOP);
    cluster.down.add('a');
    cluster.join('c', at('home', 13));
    cluster.join('vm2', { ...VM, address: '203.0.113.8' });
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
    cluster.report('c');
    expect(cluster.open('shop-db')).toEqual(['a', 'b', 'c']);
    cluster.remove('a');
    cluster.remove('b');
    cluster.join('d', at('home', 14));
    cluster.settle();
    expect(cluster.open('shop-db')).toEqual(['c', 'd']);
    expect([...machineSites.all(cluster.state).keys()].sort()).toEqual([...cluster.state.peers.keys()].sort());
  });

  it.each([
    ['a router with a unique address', '3c:a6:2f:00:00:01', ['new']],
    ["a hypervisor's router", '52:54:00:12:35:02', []],
    ['a VRRP router', '00:00:5e:00:01:01', []],
  ])('without any of its machines, behind %s', (_name, router, open) => {
    const cluster = sites({ vm: VM, old: { ...at('home', 10), router } });
    cluster.settle();
    cluster.up('shop', 'old', SHOP);
    cluster.remove('old');
    cluster.join('new', { ...at('home', 11), router });
    cluster.settle();
    expect(cluster.open('shop-db')).toEqual(open);
  });

  it.each([
    ['a', 'x'],
    ['x', 'a'],
  ])('when the deploying laptop is carried to the other home, and %s reports before %s', (first, second) => {
    const cluster = twoHomes();
    cluster.up('shop', 'a', SHOP);
    cluster.places.set('a', at('other', 10));
    for (const name of [first, second]) cluster.report(name);
    cluster.settle();
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
  });

  it('when the router is replaced, or the LAN renumbered', () => {
    const cluster = twoHomes();
    cluster.up('shop', 'a', SHOP);
    for (const [i, name] of ['a', 'b'].entries()) {
      cluster.places.set(name, { ...at('home', 10 + i), router: '02:00:00:00:00:09' });
      cluster.report(name);
      expect(cluster.open('shop-db')).toEqual(['a', 'b']);
    }
    for (const [i, name] of ['a', 'b'].entries()) cluster.places.set(name, { lan: 'home', address: `10.0.0.${i + 1}` });
    cluster.settle();
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
  });

  it('among machines of one LAN that use different gateways', () => {
    const cluster = sites({ a: at('home', 10), b: { ...at('home', 11), router: '02:00:00:00:00:09' } });
    cluster.settle();
    cluster.up('shop', 'a', SHOP);
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
  });
});

it('rules in DOCKER-USER keep a port on the machines that have them, also later ones and after a removal', () => {
  const cluster = twoHomes();
  cluster.up('shop', 'a', SHOP);
  cluster.places.set('a', { ...at('home', 10), firewall: RULES });
  cluster.settle();
  expect(cluster.open('shop-db')).toEqual(['a']);
  cluster.remove('a');
  expect(cluster.open('shop-db')).toEqual([]);
  cluster.places.set('b', { ...at('home', 11), firewall: RULES });
  cluster.settle();
  expect(cluster.open('shop-db')).toEqual(['b']);
});

describe('tasks of an earlier release', () => {
  const earlier = () => sites({ vm: VM, a: at('home', 10), b: at('home', 11) }, 14);

  it.each(['vm a b', 'vm b a', 'a b vm', 'b vm a'])('stay open at home while machines report as %s', (order) => {
    const cluster = earlier();
    cluster.up('shop', 'a', SHOP);
    cluster.upgrade(15);
    for (const name of order.split(' ')) {
      cluster.report(name);
      expect(cluster.open('shop-db').slice(0, 2)).toEqual(['a', 'b']);
    }
    cluster.join('vm2', VM);
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
    expect(taskNamed(cluster.state, 'shop-db')?.specVersion).toBe(1);
  });

  it('go to a private machine if the master deployed them from git, or their machine is gone', () => {
    const cluster = earlier();
    cluster.up('shop', 'vm', SHOP);
    tableOf(cluster.state, gitLinks.prefix).set('shop', { repository: 'r' });
    cluster.submit('solo', 'b', { ...DB, ports: [{ host: 80, container: 80, protocol: 'tcp' }] });
    cluster.remove('b');
    cluster.upgrade(15);
    cluster.settle();
    expect([cluster.open('shop-db'), cluster.open('solo')]).toEqual([['a'], ['a']]);
  });
});

describe('a restore through a public machine', () => {
  function restore(places: Parameters<typeof sites>[0]) {
    const old = twoHomes();
    old.up('shop', 'a', SHOP);
    const value = { ...origins.get(old.state, 'stack:shop'), node: 'former', isAwaited: true };
    const cluster = sites(places);
    cluster.settle();
    cluster.run(feature('record.import', { key: 'site-origin/stack:shop', value }));
    cluster.up('shop', 'vm', SHOP);
    return cluster;
  }

  it('opens the port at the machine of the same name, or else at a private one', () => {
    expect(restore({ vm: VM, Pi: at('other', 9), a: at('home', 10) }).open('shop-db')).toEqual(['a']);
    expect(restore({ vm: VM, pi: at('other', 9) }).open('shop-db')).toEqual(['pi']);
  });

  it('keeps it closed until the machine has joined', () => {
    const cluster = restore({ vm: VM });
    expect(cluster.open('shop-db')).toEqual([]);
    cluster.join('a', at('home', 10));
    cluster.join('b', at('home', 11));
    cluster.settle();
    expect(cluster.open('shop-db')).toEqual(['a', 'b']);
  });
});

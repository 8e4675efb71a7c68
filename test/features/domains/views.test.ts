import { expect, it } from 'vitest';
import { viewDomains } from '../../../src/features/domains/service/views.ts';

const NOW = 1000;
const task = {
  id: 'a',
  desired: 'running',
  spec: { name: 'a', domains: [{ name: 'a.lan', port: 80 }] },
  slots: [{ state: {} }],
};
const tables = new Map<string, unknown>([
  ['domain-owner', new Map([['a', true]])],
  ['certificate', new Map([['a.lan', { source: 'cluster', notBefore: 0, notAfter: 1e9 }]])],
]);
const state = { tables, tasks: new Map([['a', task]]), taskNames: new Map(), peers: new Map() };
const peer = { state: () => state, facts: () => new Map(), members: () => new Map() };
const services = [{ id: 'a', spec: task.spec, targets: [{ node: 'n2', address: '10.0.0.2' }] }];

it.each([
  [{ closed: [] }, 'serving'],
  [{ closed: ['a.lan'] }, 'failing'],
  [{ problem: 'its peer does not answer' }, 'failing'],
])("a domain whose replica's machine reports %j is %s", (report, expected) => {
  const reports = new Map<string, object>([
    ['n1', { served: ['a.lan'], refused: {}, closed: [] }],
    ['n2', { served: [], refused: {}, ...report }],
  ]);
  expect(viewDomains({ peer, services, reports, now: NOW } as never)).toMatchObject([{ state: expected }]);
});

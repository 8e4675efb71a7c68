import { expect, it } from 'vitest';
import { stackFromText } from '#features/applications/compose/document.ts';

const POOL = '8000-8003:80';

function hostPorts(services: Record<string, object>): Record<string, number[]> {
  const entries = Object.entries(services).map(([name, fields]) => [name, { image: 'app:1', ...fields }]);
  const compose = JSON.stringify({ services: Object.fromEntries(entries) });
  const { tasks } = stackFromText({ name: 'shop', compose });
  return Object.fromEntries(tasks.map(({ spec }) => [spec.service, spec.ports.map(({ host }) => host)]));
}

it.each<[string, Record<string, object>, Record<string, number[]>]>([
  ['one replica takes the first port', { a: { ports: [POOL] } }, { a: [8000] }],
  ['each replica takes one', { a: { ports: [POOL], scale: 3 } }, { a: [8000, 8001, 8002] }],
  ['no port lies outside it', { a: { ports: [POOL], scale: 9 } }, { a: [8000, 8001, 8002, 8003] }],
  ['a fixed port is skipped', { a: { ports: [POOL] }, b: { ports: ['8000:80'] } }, { a: [8001], b: [8000] }],
  ['another protocol is not', { a: { ports: [POOL] }, b: { ports: ['8000:80/udp'] } }, { a: [8000], b: [8000] }],
  ['services share it', { b: { ports: [POOL] }, a: { ports: [POOL], scale: 2 } }, { a: [8000, 8002], b: [8001] }],
  ['replicas on their own machines need one', { a: { ports: [`192.0.2.1:${POOL}`], scale: 2 } }, { a: [8000] }],
  ['two ranges are paired', { a: { ports: ['8000-8001:80-81'] } }, { a: [8000, 8001] }],
])('a range of host ports: %s', (_, services, expected) => expect(hostPorts(services)).toEqual(expected));

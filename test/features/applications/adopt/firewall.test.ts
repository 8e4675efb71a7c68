import { expect, it } from 'vitest';
import { expectRulesToHold } from '#features/applications/adopt/plan/firewall.ts';

const shop = { NetworkID: '0123456789abcdef', IPAddress: '172.18.0.2', IPPrefixLen: 16 };
const check = (match: string) => () =>
  expectRulesToHold([`filter -A DOCKER-USER ${match} -j DROP`], [{ NetworkSettings: { Networks: { shop } } }]);

it.each(['-d 172.18.0.2/32 -i eth0', '-s 172.18.0.0/16', '-i eth0 -o br-0123456789ab', '-i br-+'])(
  'adopt refuses a project that a rule closes by %s',
  (match) => expect(check(match)).toThrow(`would no longer apply: -A DOCKER-USER ${match} -j DROP`),
);

it.each([
  '-i eth0 -p tcp -m conntrack --ctorigdstport 8080',
  '! -s 192.168.1.0/24 -i eth0',
  '-d 172.16.0.0/12',
  '-d 172.18.0.3/32',
  '-o docker0',
  '! -i br-0123456789ab -p tcp -m tcp --dport 80',
])('adopt accepts a rule with %s', (match) => expect(check(match)).not.toThrow());

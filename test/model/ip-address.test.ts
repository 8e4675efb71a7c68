import { BlockList } from 'node:net';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { reverseName } from '#features/network/dns/model.ts';
import { cidrMatcher, parseIp } from '#model/ip-address.ts';

test.for(['', '1', '10.1', '010.0.0.1', '0xa.0.0.1', '10.0.0.256', '10.0.0.1/8', 'fe80::1%eth0', '1::2::3', 'host'])(
  "'%s' is no address, and in no range",
  (text) => {
    expect(parseIp(text)).toBeUndefined();
    expect([cidrMatcher('0.0.0.0/0')(text), cidrMatcher('::/0')(text)]).toEqual([false, false]);
  },
);

test('an address is in no range of the other IP version', () => {
  expect([cidrMatcher('0.0.0.0/0')('::ffff:10.0.0.1'), cidrMatcher('::/0')('10.0.0.1')]).toEqual([false, false]);
});

test.for([
  { family: 'ipv4', parts: 4, max: 0xff, radix: 10, separator: '.', bits: 32 },
  { family: 'ipv6', parts: 8, max: 0xffff, radix: 16, separator: ':', bits: 128 },
] as const)("ranges of $family agree with Node's BlockList", async ({ family, parts, max, radix, separator, bits }) => {
  const numbers = fc.array(fc.integer({ min: 1, max }), { minLength: parts, maxLength: parts });
  const text = (all: number[]): string => all.map((part) => part.toString(radix)).join(separator);
  await fc.assert(
    fc.property(numbers, fc.nat(parts - 1), fc.nat(max), fc.nat(bits), (base, at, changed, prefix) => {
      const address = text(base.with(at, changed));
      const oracle = new BlockList();
      oracle.addSubnet(text(base), prefix, family);
      expect(cidrMatcher(`${text(base)}/${prefix}`)(address)).toBe(oracle.check(address, family));
    }),
  );
});

test('reverse names', () => {
  expect(reverseName('10.2.0.52')).toBe('52.0.2.10.in-addr.arpa');
  expect(reverseName('2001:DB8::a1')).toBe(`1.a.${'0.'.repeat(22)}8.b.d.0.1.0.0.2.ip6.arpa`);
});

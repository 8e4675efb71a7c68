import { expect, it } from 'vitest';
import { DownloadLinks, splitLink } from '#features/cluster/api-access/download-links.ts';
import type { TokenRecord } from '#features/cluster/api-access/model.ts';

const [own, other] = ['a', 'b'].map((digit) => ({ id: digit.repeat(16), hash: digit })) as [TokenRecord, TokenRecord];

const peer = ({ now = 0, keys = [1], tokens = [own, other] } = {}) =>
  new DownloadLinks({ clock: { wall: () => now }, dataKeys: keys.map((byte) => Buffer.alloc(32, byte)) } as never, {
    active: (id) => tokens.find((one) => one.id === id),
  });

function follow(link: string, at = peer()): TokenRecord | undefined {
  const { url = '', code = '' } = splitLink(link) ?? {};
  return at.find(url, code);
}

const { url, expiresAt } = peer().create(own, "/v1/content?path=Ann's");

it('is accepted by any peer, also after a key rotation, and as a browser escapes it', () => {
  expect(follow(url.replace("'", '%27'), peer({ keys: [2, 1], now: expiresAt - 1 }))).toBe(own);
  expect(follow(peer().create(own, '/v1/files').url)).toBe(own);
});

it.each([
  ['Ann', 'Bob'],
  ['content', 'secrets'],
  ['?', '?backup=1&'],
  [own.id, other.id],
  [`${expiresAt}`, `${expiresAt + 1}`],
])('is refused with %s changed', (from, to) => {
  expect(follow(url.replace(from, to))).toBeUndefined();
});

it('ends with its time and with its token, and is only for its cluster', () => {
  for (const change of [{ now: expiresAt }, { tokens: [other] }, { keys: [2] }])
    expect(follow(url, peer(change))).toBeUndefined();
});

import { expect, it } from 'vitest';
import { DownloadLinks, splitLink } from '#features/cluster/api-access/download-links.ts';
import type { TokenRecord } from '#features/cluster/api-access/model.ts';

const [own, other] = ['a', 'b'].map((digit) => ({ id: digit.repeat(16), hash: digit })) as [TokenRecord, TokenRecord];

const START = { now: 0, tokens: [own, other] };
let world = START;
const newPeer = () =>
  new DownloadLinks({ clock: { wall: () => world.now } } as never, {
    active: (id) => world.tokens.find((one) => one.id === id),
  });
const peer = newPeer();

function follow(link: string, change = {}, at = peer): TokenRecord | undefined {
  world = { ...START, ...change };
  const { url = '', code = '' } = splitLink(link) ?? {};
  return at.find(url, code);
}

const { url, expiresAt } = peer.create(own, "/v1/content?path=Ann's");

it('is accepted as a browser escapes it', () => {
  expect(follow(url.replace("'", '%27'), { now: expiresAt - 1 })).toBe(own);
  expect(follow(peer.create(own, '/v1/files').url)).toBe(own);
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

it('ends with its time and with its token, and is only for its peer', () => {
  for (const change of [{ now: expiresAt }, { tokens: [other] }]) expect(follow(url, change)).toBeUndefined();
  expect(follow(url, {}, newPeer())).toBeUndefined();
});

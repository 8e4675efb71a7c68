import { createHmac } from 'node:crypto';
import { afterEach, beforeEach, expect, it } from 'vitest';
import { guessFormat } from '../../../src/features/webhooks/formats.ts';
import { type Alert, CHAT_FORMATS, type ChatFormat, WEBHOOK_LIMITS } from '../../../src/features/webhooks/model.ts';
import { Outbox } from '../../../src/features/webhooks/outbox.ts';
import { sealTarget, sendAlert } from '../../../src/features/webhooks/send.ts';
import type { ApiContext } from '../../../src/services/api/context.ts';
import { startChatMock } from './chat-mock.ts';

let mock: Awaited<ReturnType<typeof startChatMock>>;
let nowMs: number;
beforeEach(async () => {
  mock = await startChatMock();
  nowMs = 0;
});
afterEach(() => mock.close());

/** A peer without a majority, so that it records nothing. */
const peer = {
  state: () => ({ peers: new Map([['n1', { name: 'node1' }]]), tables: new Map() }),
  consensus: () => ({ membership: { voters: [] } }),
  leader: () => null,
};
const api = {
  self: 'n1',
  clusterId: 'c1',
  dataKeys: [new Uint8Array(32)],
  driver: { peer },
  clock: { wall: () => nowMs, mono: () => nowMs },
  log: { warn: () => {} },
} as unknown as ApiContext;

const hookFor = (format: ChatFormat | undefined, url = `${mock.origin}/${format}/key`) => ({
  name: 'chat',
  origin: mock.origin,
  events: [],
  sinceIndex: 0,
  sealed: sealTarget(api, { name: 'chat', url, secret: 'key' }),
  ...(format && { format }),
});
const failing = (message: string, subject = 'db'): Alert => ({
  key: `task.failing/${subject}`,
  type: 'task.failing',
  subject,
  message,
});

it.each([
  ['slack', '[resolved] a < b & é (reported by node1)'],
  ['discord', '**[resolved]** a < b & é (reported by node1)'],
  ['mattermost', '**[resolved]** a < b & é (reported by node1)'],
  ['ntfy', '[resolved] task.failing a < b & é (reported by node1)'],
] as const)('%s shows the alert', async (format, shown) => {
  await sendAlert(api, hookFor(format), failing('a < b & é'), 'resolved');
  expect(mock.posts).toMatchObject([{ shown }]);
  const [request] = mock.requests;
  const signature = createHmac('sha256', 'key').update(String(request?.body)).digest('hex');
  expect(request).toMatchObject({ status: 200, headers: { 'x-task-org-signature': `sha256=${signature}` } });
});

it.each(CHAT_FORMATS)('%s takes any message as text', async (format) => {
  const markup = '@everyone \\@here <!channel> <@123> **x** [a](http://a.example) <http://a.example|b>';
  const longest = ['&', '語', '`', '\\'].map((one) => one.repeat(WEBHOOK_LIMITS.messageLength));
  const messages = [markup, `a\` ${markup} \`b`, `\n\n# ${markup}\n\n`, 'a\r\nX-Click: http://a.example', ...longest];
  for (const message of messages) await sendAlert(api, hookFor(format), failing(message, message), 'firing');
  const own = format === 'discord' || format === 'mattermost' ? ['**[firing]**'] : [];
  expect(mock.posts.map(({ active }) => active)).toEqual(messages.map(() => own));
});

it('keeps the default body, which Discord and Mattermost reject', async () => {
  const send = (path: string) => sendAlert(api, hookFor(undefined, mock.origin + path), failing('<a>'), 'firing');
  await send('/slack/key');
  expect(mock.requests[0]?.body).toBe(
    '{"key":"task.failing/db","type":"task.failing","subject":"db","message":"<a>","status":"firing","text":"[firing] &lt;a&gt;","clusterId":"c1","sender":"node1","at":0}',
  );
  await expect(send('/discord/key')).rejects.toThrow(/answered 40\d$/);
  await expect(send(`/mattermost/hooks/${'a'.repeat(26)}`)).rejects.toThrow(
    'webhook chat: the receiver answered 400; add the webhook again with --format mattermost',
  );
});

it("keeps a URL's query and credentials", async () => {
  await sendAlert(api, hookFor('discord', `${mock.origin}/discord/key?thread_id=7`), failing('a'), 'firing');
  await sendAlert(api, hookFor('ntfy', `${mock.origin.replace('//', '//:tk_1@')}/ntfy/ops`), failing('a'), 'firing');
  expect(mock.requests).toMatchObject([
    { url: '/discord/key?thread_id=7&wait=true' },
    { headers: { authorization: `Basic ${btoa(':tk_1')}` } },
  ]);
});

it.each([
  ['30', 30_000],
  ['64.5', 64_500],
  [new Date(90_000).toUTCString(), 90_000],
  ['999999999', 3_600_000],
  ['soon', 1000],
  [undefined, 1000],
])('waits out a rate limit with Retry-After %s', async (header, waitMs) => {
  const outbox = new Outbox(api, hookFor('slack'));
  mock.rateLimits.push(header);
  const statuses: number[][] = [];
  for (nowMs of [0, waitMs - 1, waitMs]) {
    await outbox.update([failing('a')]);
    statuses.push(mock.requests.map(({ status }) => status));
  }
  expect(statuses).toEqual([[429], [429], [429, 200]]);
  expect(outbox.error).toBe('');
});

it('sends a chat two alerts a round, those about machines first', async () => {
  const lost: Alert = { key: 'machine.lost/a', type: 'machine.lost', subject: 'a', message: 'lost' };
  const alerts = [...['x', 'y', 'z'].map((name) => failing(name, name)), lost];
  const outbox = new Outbox(api, hookFor('slack'));
  const sent = (): string => mock.posts.map(({ shown }) => shown.split(' ')[1]).join();
  await outbox.update(alerts);
  expect(sent()).toBe('lost,x');
  await outbox.update(alerts);
  expect(sent()).toBe('lost,x,y,z');
});

it.each([
  ['https://hooks.slack.com/services/T0/B0/key', 'slack'],
  ['https://discord.com/api/webhooks/1/key?thread_id=2', 'discord'],
  ['https://ptb.discordapp.com/api/v10/webhooks/1/key', 'discord'],
  ['https://discord.com/api/webhooks/1/key/slack', undefined],
  [`https://example.org/chat/hooks/${'a1'.repeat(13)}`, 'mattermost'],
  ['https://ntfy.sh/ops', 'ntfy'],
  ['https://example.org/hooks/key', undefined],
  ['no URL', undefined],
])('recognizes %s as %s', (url, format) => {
  expect(guessFormat(url)).toBe(format);
});

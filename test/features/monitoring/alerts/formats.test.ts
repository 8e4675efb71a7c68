import { createHmac } from 'node:crypto';
import { afterEach, beforeEach, expect, it } from 'vitest';
import { guessFormat } from '#features/monitoring/alerts/formats.ts';
import {
  type Alert,
  type AlertStatus,
  CHAT_FORMATS,
  type ChatFormat,
  type Webhook,
  WEBHOOK_LIMITS,
} from '#features/monitoring/alerts/model.ts';
import { Outbox } from '#features/monitoring/alerts/outbox.ts';
import { Pinger } from '#features/monitoring/alerts/pinger.ts';
import { sealTarget } from '#features/monitoring/alerts/sealed-target.ts';
import { deliver } from '#features/monitoring/alerts/send.ts';
import { BOT_TOKEN, startChatMock } from './chat-mock.ts';
import { added, api, failing, time } from './sender.ts';

let mock: Awaited<ReturnType<typeof startChatMock>>;
beforeEach(async () => {
  mock = await startChatMock();
  time.nowMs = 0;
});
afterEach(() => mock.close());

const hookFor = (format: ChatFormat | undefined, url = `${mock.origin}/${format}/key`) => ({
  name: 'chat',
  origin: mock.origin,
  events: [],
  sinceIndex: 0,
  sealed: sealTarget(api, { name: 'chat', url, secret: 'key', password: BOT_TOKEN }),
  to: ['-100'],
  ...(format && { format }),
});
const sendAlert = (hook: Webhook, alert: Alert, status: AlertStatus) => deliver(api, hook, [{ alert, status }]);

it.each([
  ['slack', '[resolved] a < b & é (reported by node1)'],
  ['discord', '**[resolved]** a < b & é (reported by node1)'],
  ['mattermost', '**[resolved]** a < b & é (reported by node1)'],
  ['telegram', '[resolved] a < b & é (reported by node1)'],
  ['ntfy', '[resolved] task.failing a < b & é (reported by node1)'],
] as const)('%s shows the alert', async (format, shown) => {
  await sendAlert(hookFor(format), failing('a < b & é'), 'resolved');
  expect(mock.posts).toMatchObject([{ shown }]);
  const [request] = mock.requests;
  const signature = createHmac('sha256', 'key').update(String(request?.body)).digest('hex');
  expect(request).toMatchObject({ status: 200, headers: { 'x-task-org-signature': `sha256=${signature}` } });
});

it.each(CHAT_FORMATS)('%s takes any message as text', async (format) => {
  const markup = '@everyone \\@here <!channel> <@123> **x** [a](http://a.example) <http://a.example|b>';
  const longest = ['&', '語', '`', '\\'].map((one) => one.repeat(WEBHOOK_LIMITS.messageLength));
  const messages = [markup, `a\` ${markup} \`b`, `\n\n# ${markup}\n\n`, 'a\r\nX-Click: http://a.example', ...longest];
  for (const message of messages) await sendAlert(hookFor(format), failing(message, message), 'firing');
  const own = format === 'discord' || format === 'mattermost' ? ['**[firing]**'] : [];
  expect(mock.posts.map(({ active }) => active)).toEqual(messages.map(() => own));
});

it('keeps the default body, which Discord and Mattermost reject', async () => {
  const send = (path: string) => sendAlert(hookFor(undefined, mock.origin + path), failing('<a>'), 'firing');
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
  await sendAlert(hookFor('discord', `${mock.origin}/discord/key?thread_id=7`), failing('a'), 'firing');
  await sendAlert(hookFor('ntfy', `${mock.origin.replace('//', '//:tk_1@')}/ntfy/ops`), failing('a'), 'firing');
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
  for (time.nowMs of [0, waitMs - 1, waitMs]) {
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

const telegram = (fields: object = {}) =>
  added({ url: `${mock.origin}/telegram`, format: 'telegram', to: ['-100'], password: BOT_TOKEN, ...fields });

it("waits for Telegram's retry_after", async () => {
  const outbox = new Outbox(api, telegram());
  mock.rateLimits.push('35');
  const counts: number[] = [];
  for (time.nowMs of [0, 34_999, 35_000]) {
    await outbox.update([failing('a')]);
    counts.push(mock.requests.length);
  }
  expect(counts).toEqual([1, 1, 2]);
  expect(mock.posts).toHaveLength(1);
});

it("names Telegram's reason for a refusal, and never the token", async () => {
  const send = (fields: object) => sendAlert(telegram(fields), failing('a'), 'firing');
  await expect(send({ to: ['5'] })).rejects.toThrow('answered 400 (Bad Request: chat not found)');
  await expect(send({ to: ['-7'] })).rejects.toThrow('add the webhook again with --to=-100');
  await expect(send({ password: '9:wrong' })).rejects.toThrow('401 (Unauthorized: /telegram/bot(hidden)/sendMessage)');
  expect(JSON.stringify(telegram())).not.toContain(BOT_TOKEN);
  expect(() => telegram({ url: `${mock.origin}/bot${BOT_TOKEN}` })).toThrow(/^url: .* with --password-file$/);
  expect(() => telegram({ password: '1:a/../b' })).toThrow("password: expected the bot's token");
  expect(() => telegram({ to: ['1', '2'] })).toThrow('to: expected one chat id');
});

it('pings every minute while it is the sender, and sooner after a failure', async () => {
  const url = `${mock.origin}/ping/key?status=up`;
  const pinger = new Pinger(api, added({ url, format: 'ping' }));
  const step = async (nowMs: number, isSender = true) => {
    time.nowMs = nowMs;
    await pinger.update(isSender);
    return [mock.requests.length, pinger.problem];
  };
  expect(await step(0, false)).toEqual([0, undefined]);
  expect(await step(1)).toEqual([1, undefined]);
  expect(await step(60_000)).toEqual([1, undefined]);
  mock.rateLimits.push(undefined, undefined);
  expect(await step(60_001)).toEqual([2, 'webhook ops: the receiver answered 429; the ping is retried']);
  expect(await step(75_001)).toEqual([3, expect.any(String)]);
  expect(await step(90_001)).toEqual([4, undefined]);
  expect(mock.requests[3]).toMatchObject({ url: '/ping/key?status=up', body: '', status: 200 });
  expect(pinger.hook.events).toEqual([]);
  expect(() => added({ url, format: 'ping', events: ['machine.lost'] })).toThrow('events: does not apply');
});

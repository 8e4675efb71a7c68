import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { hostname } from 'node:os';
import { beforeEach, expect, it, onTestFinished, vi } from 'vitest';
import type { Alert, NewWebhook, Webhook } from '#features/monitoring/alerts/model.ts';
import { Outbox } from '#features/monitoring/alerts/outbox.ts';
import { deliver } from '#features/monitoring/alerts/send.ts';
import { startMailServer } from '#test/fixtures/mail-server.ts';
import { selfSigned } from '#test/features/network/https-domains/certificate-fixtures.ts';
import { added, api, failing, time } from './sender.ts';

vi.mock('node:os', { spy: true });

beforeEach(() => {
  time.nowMs = 0;
});

async function serve(options: Parameters<typeof startMailServer>[0] = {}) {
  const server = await startMailServer(options);
  onTestFinished(server.close);
  return server;
}
function certificate(name = 'IP:127.0.0.1') {
  const { key, chain } = selfSigned(name);
  return { key, cert: chain };
}
const mailTo = (url: string, fields: Partial<NewWebhook> = {}) =>
  added({ url, to: ['me@example.org'], from: 'nas@example.org', ...fields });
const send = (hook: Webhook, alert = failing('task db is failing')) =>
  deliver(api, hook, [{ alert, status: 'firing' }]);
const password = 'sword fish';
const lost: Alert = { key: 'machine.lost/a', type: 'machine.lost', subject: 'a', message: 'machine a is lost' };

it('tells a relay without a login what happened, where, when and what to do', async () => {
  const { url, mails } = await serve();
  await send(mailTo(url));
  await deliver(api, mailTo(url), [{ alert: lost, status: 'resolved' }]);
  expect(mails).toMatchObject([
    {
      to: ['me@example.org'],
      headers: expect.arrayContaining([expect.stringMatching(/^From: "?task-org"? <nas@example.org>$/)]),
      subject: 'task db is failing',
      body: 'task db is failing\nAlert: task.failing\nNext: task-org why db\n\nCluster: node1 (id c1)\nSent: 1970-01-01 00:00:00 UTC by node1\n',
    },
    { subject: 'Resolved: machine a is lost', body: expect.not.stringContaining('Next') },
  ]);
});

it.each(['smtp', 'smtps'])('logs in over %s only with a trusted certificate', async (scheme) => {
  const tls = certificate();
  const { port, mails, logins } = await serve({ ...tls, password, secure: scheme === 'smtps' });
  const url = `${scheme}://me@example.org@127.0.0.1:${port}`;
  await expect(send(mailTo(url, { password }))).rejects.toThrow(/certificate is not trusted.*--ca-file/);
  expect(logins).toEqual([]);
  await expect(send(mailTo(url, { password: 'wrong', ca: tls.cert }))).rejects.toThrow(
    /^webhook ops: login refused \(535\); check the user and the password$/,
  );
  const hook = mailTo(url, { password, ca: tls.cert });
  await send(hook);
  expect(mails).toMatchObject([{ isEncrypted: true }]);
  expect(logins.at(-1)).toBe('me@example.org');
  expect(hook.origin).toBe(`${scheme}://127.0.0.1:${port}`);
  expect(JSON.stringify(hook)).not.toContain(password);
});

it('refuses a certificate for another name, unless a relay is used without TLS', async () => {
  const tls = certificate('DNS:other.example');
  const { url, mails } = await serve(tls);
  await expect(send(mailTo(url, { ca: tls.cert }))).rejects.toThrow('ERR_TLS_CERT_ALTNAME_INVALID');
  await expect(send(mailTo(url))).rejects.toThrow('certificate is not trusted');
  await send(mailTo(`${url}?tls=off`));
  expect(mails).toMatchObject([{ isEncrypted: false }]);
});

it('sends no password to a server without TLS', async () => {
  const { port, logins } = await serve({ password });
  await expect(send(mailTo(`smtp://me@127.0.0.1:${port}`, { password }))).rejects.toThrow('offers no TLS');
  await expect(send(mailTo(`smtps://me@127.0.0.1:${port}`, { password }))).rejects.toThrow('needs smtp://');
  await expect(send(mailTo(`smtp://127.0.0.1:${port}`))).rejects.toThrow(/sender refused \(530/);
  expect(logins).toEqual([]);
});

it('gives up on a server that says nothing, and names a closed port', async () => {
  const silent = createServer((socket) => socket.resume());
  await once(silent.listen(0, '127.0.0.1'), 'listening');
  const hook = mailTo(`smtp://127.0.0.1:${(silent.address() as AddressInfo).port}`);
  vi.spyOn(AbortSignal, 'timeout').mockReturnValueOnce(AbortSignal.timeout(200));
  await expect(send(hook)).rejects.toThrow('timed out');
  await once(silent.close(), 'close');
  await expect(send(hook)).rejects.toThrow('ECONNREFUSED');
});

it('reports a refused recipient, and does not repeat the message to the others', async () => {
  const { url, mails } = await serve();
  await expect(send(mailTo(url, { to: ['unknown@example.org'] }))).rejects.toThrow(
    'recipient refused (550 no such mailbox)',
  );
  const outbox = new Outbox(api, mailTo(url, { to: ['unknown@example.org', 'me@example.org'] }));
  for (time.nowMs of [0, 600_000]) await outbox.update([lost]);
  expect(mails).toMatchObject([{ to: ['me@example.org'] }]);
  expect(outbox.problem).toContain('recipient refused (unknown@example.org)');
});

it("keeps a task's text out of the headers", async () => {
  const { url, mails } = await serve();
  await send(mailTo(url));
  await send(mailTo(url), failing(`é\r\nBcc: other@example.org\r\n\r\n.\r\n${'語'.repeat(400)}`, 'a\nNext: b'));
  const [plain, odd] = mails.map(({ headers }) => headers.map((line) => line.split(':')[0]).sort());
  expect(odd).toEqual(plain);
  expect(mails[1]).toMatchObject({
    to: ['me@example.org'],
    subject: expect.stringMatching(/^é Bcc: \S+ \. 語{90,99}\.{3}$/),
  });
  expect(mails[1]?.body.match(/^Next/gm)).toHaveLength(1);
});

it('puts a storm into ten e-mails and then one a minute, and loses no alert', async () => {
  const { url, mails } = await serve();
  const outbox = new Outbox(api, mailTo(url));
  const alerts = [failing('first', 'first'), lost];
  for (; time.nowMs <= 120_000; time.nowMs += 2000) {
    alerts.push(...['a', 'b', 'c'].map((id) => failing(`<${id}${time.nowMs}>`, `${id}${time.nowMs}`)));
    await outbox.update(alerts);
    if (time.nowMs === 58_000) expect(mails).toHaveLength(10);
  }
  expect(mails).toHaveLength(12);
  expect(mails[0]?.subject).toBe('machine a is lost (and 4 more)');
  const lines = mails.flatMap(({ body }) => body.split('\n'));
  expect(alerts.filter(({ message }) => lines.filter((line) => line === message).length !== 1)).toEqual([]);
});

it.each<[string, Partial<NewWebhook>, string]>([
  ['smtp://me:hunter2@host', {}, 'url: give the password with --password-file'],
  ['smtp://me@host', {}, 'password: a login needs both'],
  ['smtp://host', { password }, 'password: a login needs both'],
  ['smtp://me@host?tls=off', { password }, 'url: the only option'],
  ['smtp:host', {}, 'url: expected smtp://'],
  ['smtp://host', { to: [] }, 'to: expected an address'],
  ['smtp://host', { to: ['a@example.org, b@example.org'] }, 'to: expected an address'],
  ['smtp://host', { from: 'a@example.org\r\nBcc: b@example.org' }, 'from: expected an address'],
  ['smtp://host', { to: ['A <a@example.org>, B <b@example.org>'] }, 'to: expected an address'],
  ['smtp://host', { ca: 'text' }, 'ca: expected a certificate'],
  ['smtp://host', { format: 'slack' }, 'format: email needs'],
  ['https://host', {}, 'to: does not apply to the format json'],
])('refuses %s with %j', (url, fields, problem) => expect(() => mailTo(url, fields)).toThrow(problem));

it.each([' a@example.org ', 'Home NAS <a@example.org>', '"NAS, attic" <a@example.org>', 'mailto:a@example.org'])(
  'takes the address from %j',
  (text) => expect(mailTo('smtp://host', { to: [text], from: text }).to).toEqual(['a@example.org']),
);

it("takes a bot's token and chat with space around them", () =>
  expect(added({ url: 'https://host', format: 'telegram', password: ' 1:a ', to: ['7 '] }).to).toEqual(['7']));

it.each([
  ['nas', 'example.org'],
  ['localhost.localdomain', 'example.org'],
  ['nas.example.net', 'nas.example.net'],
])('the host %s greets as %s', async (host, name) => {
  vi.mocked(hostname).mockReturnValueOnce(host);
  const greetings: string[] = [];
  const { url } = await serve({
    onMailFrom: (_address, { hostNameAppearsAs }, done) => {
      greetings.push(hostNameAppearsAs);
      done();
    },
  });
  await send(mailTo(url));
  expect(greetings).toEqual([name]);
});

it('tries a refused login four times in ten minutes', async () => {
  const tls = certificate();
  const { port, logins } = await serve({ ...tls, password });
  const outbox = new Outbox(api, mailTo(`smtp://me@127.0.0.1:${port}`, { password: 'wrong', ca: tls.cert }));
  for (; time.nowMs < 600_000; time.nowMs += 1000) await outbox.update([lost]);
  expect(logins).toHaveLength(4);
});

import { X509Certificate } from 'node:crypto';
import { TaskOrgError } from '#model/errors.ts';
import { bareAddress } from '#model/typed-values.ts';
import { FIRST_ALERT_TYPES, type NewWebhook, type WebhookView } from './model.ts';

// Checks a new webhook. No error repeats the URL or the password.

/** One bare address: no name, list or comment. */
const MAIL_ADDRESS = /^[\w.!#$%&'*+/=?^`{|}~-]+@[\p{L}\p{N}.-]+$/u;

function check(isValid: unknown, problem: string): asserts isValid {
  if (!isValid) throw new TaskOrgError('invalid_input', problem);
}

function checkMail(url: URL, { to = [], from = '', password, ca }: NewWebhook): void {
  check(url.hostname && url.pathname.length <= 1, 'url: expected smtp://[USER@]HOST[:PORT], or the same with smtps://');
  check(!url.password, 'url: give the password with --password-file, not in the URL');
  check(!url.username === !password, 'password: a login needs both smtp://USER@HOST and --password-file');
  const mayBePlain = url.protocol === 'smtp:' && !password && !ca;
  check(
    !url.search || (url.search === '?tls=off' && mayBePlain),
    'url: the only option is ?tls=off, for smtp:// without a login or CA',
  );
  check(
    to.length > 0 && to.every((one) => MAIL_ADDRESS.test(one)),
    'to: expected an address such as me@example.org in each --to',
  );
  check(MAIL_ADDRESS.test(from), 'from: expected an address such as nas@example.org in --from');
}

function checkTelegram(url: URL, { to = [], password = '' }: NewWebhook): void {
  check(
    !/\/bot\d/.test(url.pathname),
    "url: expected https://api.telegram.org; give the bot's token with --password-file",
  );
  check(
    /^\d+:[\w-]+$/.test(password),
    "password: expected the bot's token, such as 123456:ABC-DEF, in --password-file",
  );
  check(to.length === 1 && /^(-?\d+|@\w+)$/.test(to.join()), 'to: expected one chat id or @channel in --to');
}

function isCertificate(pem: string): boolean {
  try {
    return Boolean(new X509Certificate(pem));
  } catch {
    return false;
  }
}

/** Drops the names around addresses, and the space around a bot's token. Space may be part of an SMTP password. */
export const normalizeReceiver = (hook: NewWebhook): NewWebhook => ({
  ...hook,
  ...(hook.to && { to: hook.to.map(bareAddress) }),
  ...(hook.from && { from: bareAddress(hook.from) }),
  ...(hook.password && hook.format === 'telegram' && { password: hook.password.trim() }),
});

/** Returns the fields that are stored in the clear. Throws invalid_input. */
export function checkReceiver(hook: NewWebhook): Omit<WebhookView, 'name'> {
  const url = URL.parse(hook.url);
  check(url && /^(http|smtp)s?:$/.test(url.protocol), 'url: expected an http://, https://, smtp:// or smtps:// URL');
  const isMail = url.protocol.startsWith('smtp');
  const { format = isMail ? 'email' : undefined, to, ca } = hook;
  check(isMail === (format === 'email'), 'format: email needs an smtp:// or smtps:// URL, and the others an HTTP one');
  const hasRecipient = isMail || format === 'telegram';
  const isPing = format === 'ping';
  const takes = { to: hasRecipient, password: hasRecipient, from: isMail, secret: !isMail && !isPing, events: !isPing };
  for (const field of Object.keys(takes) as (keyof typeof takes)[])
    check(
      takes[field] || hook[field] === undefined,
      `${field}: does not apply to the format ${format ?? 'json'}; leave it out, or set --format`,
    );
  if (isMail) checkMail(url, hook);
  if (format === 'telegram') checkTelegram(url, hook);
  check(
    format !== 'ntfy' || /\/[\w-]{1,64}$/.test(url.pathname),
    'url: expected the URL of a topic, such as https://ntfy.sh/TOPIC',
  );
  check(ca === undefined || isCertificate(ca), 'ca: expected a certificate in PEM');
  const { events = isPing ? [] : [...FIRST_ALERT_TYPES] } = hook;
  return { events, origin: `${url.protocol}//${url.host}`, ...(format && { format }), ...(to && { to }) };
}

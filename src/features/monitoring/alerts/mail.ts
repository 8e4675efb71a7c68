import { isIP } from 'node:net';
import { hostname as ownHostname } from 'node:os';
import { unescape as decodePercent } from 'node:querystring';
import { domainToASCII } from 'node:url';
import { createTransport, type NodemailerError } from 'nodemailer';
import { knownAddresses } from '#adapters/host/known-addresses.ts';
import { formatTime } from '#model/dates.ts';
import { describeNetworkError } from '#model/network-errors.ts';
import { DeliveryError, LoginRefused, quoteReceiver } from './delivery-error.ts';
import { type Notification, withoutControls } from './formats.ts';
import type { Target, Webhook } from './model.ts';

/** This limit covers the whole exchange. Some servers delay their greeting by several seconds. */
const TIMEOUT_MS = 20_000;
const SUBJECT_LENGTH = 120;

type Entry = Pick<Notification, 'alert' | 'status'>;
type Mail = Record<'subject' | 'text', string>;

function nextStep({ type, subject }: Entry['alert']): string {
  // The subject of an alert about data is TASK or TASK.SLOT.
  const task = subject.replace(/\.\d+$/, '');
  const steps: Record<string, string> = {
    machine: `node inspect ${subject}`,
    task: `why ${subject}`,
    backup: `backup ls ${task}`,
    branch: `backup ls ${task}`,
    replication: `why ${task}`,
    offsite: 'offsite ls',
    certificate: 'domain ls',
    reboot: 'cluster reboot --status',
    update: `compose -p ${subject} update --status`,
    'update.available': 'outdated',
  };
  return `task-org ${steps[type] ?? steps[type.split('.')[0] ?? ''] ?? 'status'}`;
}

/** The first alert gives the subject. */
export function composeMail(
  entries: readonly Entry[],
  { clusterId, sender, at }: Omit<Notification, keyof Entry>,
  machines: readonly string[],
): Mail {
  const headline = ({ alert, status }: Entry) =>
    withoutControls(`${status === 'resolved' ? 'Resolved: ' : ''}${alert.message}`);
  const [first = '', ...others] = entries.map(headline);
  const short = first.length > SUBJECT_LENGTH ? `${first.slice(0, SUBJECT_LENGTH).toWellFormed()}...` : first;
  const paragraphs = entries.map((one) => [
    headline(one),
    `Alert: ${one.alert.type}`,
    ...(one.status === 'firing' ? [`Next: ${nextStep(one.alert)}`] : []),
  ]);
  const time = formatTime(at, { unit: 'second' });
  // People know a cluster by its machines.
  const names = `${machines.slice(0, 5).join(', ')}${machines.length > 5 ? ', ...' : ''}`;
  paragraphs.push([`Cluster: ${names} (id ${clusterId})`, `Sent: ${time} by ${sender}`]);
  return {
    subject: others.length > 0 ? `${short} (and ${others.length} more)` : short,
    text: paragraphs.map((lines) => `${lines.map(withoutControls).join('\n')}\n`).join('\n'),
  };
}

function describeFailure(error: NodemailerError, password: string | undefined): string {
  const { code, originalCode = '', command, responseCode, response = '', name } = error;
  const answer = quoteReceiver(response, password);
  if (name === 'AbortError' || code === 'ETIMEDOUT') return 'timed out; check the port, and whether it needs smtps://';
  // The answer to a login could repeat the encoded password.
  if (code === 'EAUTH') return `login refused (${responseCode}); check the user and the password`;
  if (command === 'RCPT TO')
    return `recipient refused (${quoteReceiver((error.rejectedErrors?.[0] ?? error).response ?? '', password)})`;
  if (command === 'MAIL FROM') return `sender refused (${answer})`;
  if (command === 'DATA') return `message refused (${answer})`;
  if (command === 'STARTTLS' && response) return 'the server offers no TLS, which a login or --ca-file requires';
  if (/CERT|SIGNATURE/.test(originalCode))
    return `the server's certificate is not trusted (${originalCode}); use a host name that it has, and --ca-file for a private CA`;
  if (originalCode.startsWith('ERR_SSL')) return `TLS failed (${originalCode}); check whether the port needs smtp://`;
  return describeNetworkError({ code: originalCode }) ?? `the connection failed (${answer || originalCode || code})`;
}

/**
 * Returns the name for EHLO: the host's name if it may be a public one, and otherwise the sender's domain. For a host without
 * a domain, Nodemailer would send `[127.0.0.1]`, which Google's relay rejects.
 */
function greetingName(from: string): string | undefined {
  const names = [ownHostname(), from.slice(from.lastIndexOf('@') + 1)].map((name) => domainToASCII(name));
  return names.find((name) => /\.(?!local$|localdomain$)[a-z][^.]*$/.test(name));
}

type Destination = Target & { readonly host: string };

/** Throws DeliveryError unless a recipient was accepted. Returns the problem if other recipients were refused. */
export async function sendMail(hook: Webhook, target: Target, mail: Mail): Promise<string | undefined> {
  const host = new URL(target.url).hostname.replace(/^\[|\]$/g, '');
  const { rejected } = await submit(hook, { ...target, host }, mail)
    .catch((error: NodemailerError) => {
      // Nodemailer resolves the name by itself.
      const [address] = error.code === 'EDNS' ? knownAddresses.recall(host) : [];
      if (address === undefined) throw error;
      return submit(hook, { ...target, host: address }, mail);
    })
    .catch((error: NodemailerError) => {
      throw new (error.code === 'EAUTH' ? LoginRefused : DeliveryError)(hook, describeFailure(error, target.password));
    });
  if (rejected.length === 0) return undefined;
  return `webhook ${hook.name}: recipient refused (${quoteReceiver(rejected.join(', '), target.password)}); the others got the message`;
}

function submit(hook: Webhook, { url, from = '', password, ca, host }: Destination, mail: Mail) {
  const { protocol, hostname, port, username, searchParams } = new URL(url);
  const secure = protocol === 'smtps:' || port === '465';
  const transport = createTransport({
    host,
    ...(isIP(host) && !isIP(hostname) && !hostname.startsWith('[') && { servername: hostname }),
    port: port || (secure ? 465 : password ? 587 : 25),
    name: greetingName(from),
    secure,
    requireTLS: Boolean(password ?? ca),
    ignoreTLS: searchParams.has('tls'),
    tls: { ca, rejectUnauthorized: true },
    allowInternalNetworkInterfaces: true,
    ...(password && { auth: { user: decodePercent(username), pass: password } }),
  });
  return transport.sendMail({
    ...mail,
    from: { name: 'task-org', address: from },
    to: hook.to,
    // This header suppresses out-of-office replies (RFC 3834).
    headers: { 'Auto-Submitted': 'auto-generated' },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
}

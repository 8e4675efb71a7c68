import { useState } from 'preact/hooks';
import type { WebhookView } from '#features/monitoring/alerts/model.ts';
import { ALERT_TYPES } from '#features/monitoring/alerts/text.ts';
import { Action, Check, Choice, Field, linesOf, textOf } from '../components/forms.tsx';
import { Card, Heading } from '../components/layout.tsx';
import { NeedsRole } from '../components/needs-role.tsx';
import { LoadedTable } from '../components/table.tsx';
import { call, v1 } from '../state/api.ts';
import { useList } from '../state/query.ts';
import { can } from '../state/session.ts';

type Format = NonNullable<WebhookView['format']> | 'json';

const URL_HINTS: Record<Format, string> = {
  email: 'smtp://USER@HOST:587, smtps://USER@HOST, or smtp://HOST without a login.',
  telegram: "The address of Telegram's Bot API, without the token.",
  ntfy: 'A topic, such as https://ntfy.sh/TOPIC.',
  slack: "The URL of Slack's incoming webhook.",
  discord: "The URL of the channel's webhook.",
  mattermost: "The URL of Mattermost's incoming webhook.",
  json: 'It gets each alert as a POST of JSON.',
  ping: 'A monitor outside the site. It gets a GET every minute, and should notify you when they stop.',
};

function add(form: FormData): Promise<unknown> {
  const [name, url, format, from, secret, ca] = ['name', 'url', 'format', 'from', 'secret', 'ca'].map(
    (field) => textOf(form, field) || undefined,
  );
  const events = ALERT_TYPES.filter((type) => form.has(type));
  return call('POST', '/v1/webhooks', {
    ...{ name, url, from, secret, ca, password: form.get('password') || undefined },
    ...(format !== 'json' && { format }),
    ...(form.has('to') && { to: linesOf(form, 'to') }),
    ...(events.length > 0 && { events }),
  });
}

/** The hints name flags, because the peer's refusals do. */
function ReceiverFields() {
  const [format, setFormat] = useState('email');
  return (
    <>
      <Field label="Name" name="name" required />
      <Choice label="Kind" value={format} onChange={setFormat} options={Object.keys(URL_HINTS)} />
      <input type="hidden" name="format" value={format} />
      <Field
        key={format}
        label="URL"
        name="url"
        required
        hint={URL_HINTS[format as Format]}
        initial={format === 'telegram' ? 'https://api.telegram.org' : ''}
      />
      {format === 'email' && (
        <>
          <Field label="Password" name="password" type="password" hint="Of the URL's user (--password-file)." />
          <Field label="From" name="from" required hint="The sender's address (--from)." />
          <Field label="To" name="to" rows={2} required hint="One address a line (--to)." />
        </>
      )}
      {format === 'telegram' && (
        <>
          <Field label="Bot token" name="password" type="password" required hint="From @BotFather (--password-file)." />
          <Field label="Chat" name="to" required hint="Its id, or @channel (--to)." />
        </>
      )}
      {format === 'json' && <Field label="Signing key" name="secret" type="password" hint="Optional." />}
      {format !== 'ping' && (
        <details>
          <summary>Only some alerts</summary>
          {ALERT_TYPES.map((type) => (
            <Check key={type} name={type} label={type} />
          ))}
        </details>
      )}
      <details>
        <summary>Private certificate authority</summary>
        <Field label="CA certificates" name="ca" rows={3} hint="In PEM. Only these are trusted for this receiver." />
      </details>
    </>
  );
}

function Receivers() {
  const query = useList<WebhookView>('/v1/webhooks');
  return (
    <>
      <Heading title="Alerts">
        <Action label="Add receiver" done="Receiver added. Test it next." run={add}>
          <ReceiverFields />
        </Action>
      </Heading>
      <Card title="Receivers">
        <LoadedTable
          query={query}
          rows={query.items}
          id={({ name }) => name}
          empty="Nobody is told when a machine or a task fails. Add a receiver."
          columns={{
            Name: ({ name }) => name,
            Kind: ({ format = 'json' }) => format,
            'Sent to': ({ origin, to }) => (to ? `${to.join(', ')} through ${origin}` : origin),
            Alerts: ({ events }) =>
              events.length === ALERT_TYPES.length ? 'all' : events.join(', ') || 'none, only pings',
            Actions: ({ name }) => (
              <div class="chips">
                <Action
                  label="Test"
                  done={`${name} accepted the test`}
                  run={() => call('POST', v1`/webhooks/${name}/test`)}
                />
                <Action
                  label="Remove"
                  destructive
                  done={`${name} removed`}
                  run={() => call('DELETE', v1`/webhooks/${name}`)}
                >
                  <p>Send nothing more to {name}? Its URL and password cannot be recovered.</p>
                </Action>
              </div>
            ),
          }}
        />
      </Card>
    </>
  );
}

export const Alerts = () => (can('admin') ? <Receivers /> : <NeedsRole needs="admin" />);

import { useEffect, useState } from 'preact/hooks';
import type { NewSecret, SecondFactorView } from '#features/cluster/api-access/model.ts';
import { count } from '../format.ts';
import { call } from '../state/api.ts';
import { saveFile } from '../state/download.ts';
import { useQuery } from '../state/query.ts';
import { Action, Field, passwordOf, textOf } from './forms.tsx';
import { Card, Loaded } from './layout.tsx';
import { QrCode } from './qr-code.tsx';

const PATH = '/v1/session/second-factor';
const proofOf = (form: FormData) => ({ ...passwordOf(form), otp: textOf(form, 'otp') });

const Proof = ({ hint }: { hint: string }) => (
  <>
    <Field label="Code" name="otp" autocomplete="one-time-code" hint={hint} required />
    <Field label="Current password" name="password" type="password" autocomplete="current-password" required />
    <p>This signs out your other devices.</p>
  </>
);

function Enrolment() {
  // Each answer has another secret, so it is asked for only once.
  const [query, setQuery] = useState<{ data?: NewSecret; error?: Error }>({});
  useEffect(() => {
    call<NewSecret>('GET', `${PATH}/secret`).then(
      (data) => setQuery({ data }),
      (error) => setQuery({ error }),
    );
  }, []);
  return (
    <Loaded query={query}>
      {({ secret, uri }) => (
        <>
          <p>
            Scan this with an authenticator app, or enter the key <code>{secret.replace(/(.{4})(?=.)/g, '$1 ')}</code>{' '}
            there.
          </p>
          <QrCode text={uri} />
          <input type="hidden" name="secret" value={secret} />
          <Proof hint="The six digits that the app then shows." />
        </>
      )}
    </Loaded>
  );
}

export function SecondFactor() {
  const query = useQuery<SecondFactorView>(PATH);
  const [codes, setCodes] = useState<readonly string[]>([]);
  const turnOn = async (form: FormData) =>
    setCodes(
      (await call<{ recoveryCodes: string[] }>('POST', PATH, { ...proofOf(form), secret: form.get('secret') }))
        .recoveryCodes,
    );
  const turnOff = (form: FormData) => call('POST', `${PATH}/remove`, proofOf(form)).then(() => setCodes([]));
  const action = query.data?.enabled ? (
    <Action key="off" label="Turn off" needs="viewer" destructive done="Second factor turned off" run={turnOff}>
      <Proof hint="From your app, or a recovery code." />
    </Action>
  ) : (
    <Action key="on" label="Turn on" needs="viewer" done="Second factor turned on" run={turnOn}>
      <Enrolment />
    </Action>
  );
  return (
    <Card title="Second factor" actions={query.data && action}>
      <Loaded query={query}>
        {({ enabled, recoveryCodes }) => (
          <p>
            {enabled
              ? `Signing in needs a code from your app. You have ${count(recoveryCodes, 'unused recovery code')}.`
              : 'Your password alone signs you in. Turn this on to need a code from an authenticator app too.'}
          </p>
        )}
      </Loaded>
      {codes.length > 0 && (
        <>
          <p>
            Keep these recovery codes apart from your phone. Each takes the place of the app once, and they are not
            shown again.
          </p>
          <pre>{codes.join('\n')}</pre>
          <div class="chips">
            <button type="button" onClick={() => saveFile([`${codes.join('\n')}\n`], 'task-org-recovery-codes.txt')}>
              Save as a file
            </button>
          </div>
        </>
      )}
    </Card>
  );
}

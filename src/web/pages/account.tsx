import { useState } from 'preact/hooks';
import type { DeviceView, SignInLink, UserView } from '#features/cluster/api-access/model.ts';
import { Action, Field, passwordOf, textOf } from '../components/forms.tsx';
import { Card, Heading } from '../components/layout.tsx';
import { QrCode } from '../components/qr-code.tsx';
import { SecondFactor } from '../components/second-factor.tsx';
import { LoadedTable } from '../components/table.tsx';
import { ago, dateTime } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useList } from '../state/query.ts';
import { can, identity, ROLES } from '../state/session.ts';

const NEW_PASSWORD = { type: 'password', autocomplete: 'new-password', required: true } as const;

const NewPassword = () => (
  <>
    <Field label="New password" name="password" hint="At least 10 characters." {...NEW_PASSWORD} />
    <Field label="Repeat it" name="repeated" {...NEW_PASSWORD} />
  </>
);

function UserActions({ name, role }: UserView) {
  const path = v1`/users/${name}`;
  const effect = <p>This signs {name} out on every device.</p>;
  return (
    <div class="chips">
      <Action label="Change role" done="Role changed" run={(form) => call('POST', path, { role: form.get('role') })}>
        {effect}
        <Field label="Role" name="role" options={[...new Set([role, ...ROLES])]} />
      </Action>
      <Action label="Set password" done="Password set" run={(form) => call('POST', path, passwordOf(form))}>
        {effect}
        <input hidden readOnly autocomplete="username" value={name} />
        <NewPassword />
      </Action>
      <Action label="Remove" destructive done={`${name} removed`} run={() => call('DELETE', path)}>
        {effect}
      </Action>
    </div>
  );
}

function Users() {
  const query = useList<UserView>('/v1/users');
  const add = (form: FormData) =>
    call('POST', '/v1/users', { name: textOf(form, 'name'), role: form.get('role'), ...passwordOf(form) });
  const action = (
    <Action label="Add user" done="User added" run={add}>
      <Field label="User name" name="name" required />
      <Field label="Role" name="role" options={ROLES} hint="Each role includes the ones before it." />
      <NewPassword />
    </Action>
  );
  return (
    <Card title="Users" actions={action}>
      <LoadedTable
        query={query}
        rows={query.items}
        id={(one) => one.name}
        empty="No users yet."
        columns={{
          Name: (one) => one.name,
          Role: (one) => one.role,
          'Second factor': (one) => (one.hasSecondFactor ? 'yes' : 'no'),
          Actions: UserActions,
        }}
      />
    </Card>
  );
}

function Devices() {
  const query = useList<DeviceView>('/v1/devices');
  return (
    <Card title="Signed-in devices">
      <LoadedTable
        query={query}
        rows={query.items}
        id={(one) => one.id}
        columns={{
          Device: ({ name, device }) => `${name}: ${device ? `${device.label}, from ${device.address}` : 'a browser'}`,
          'Signed in': (one) => `${ago(one.createdAt)}, until ${dateTime(one.expiresAt ?? 0)}`,
          Actions: ({ id, isCurrent }) =>
            isCurrent ? (
              'This device'
            ) : (
              <Action
                label="Sign out"
                needs="viewer"
                done="Signed out"
                run={() => call('DELETE', v1`/devices/${id}`)}
              />
            ),
        }}
      />
    </Card>
  );
}

async function createQrCode() {
  const link = await call<SignInLink>('POST', '/v1/sign-in-codes', { stay: true });
  // The peer does not know the path below which a reverse proxy serves this page.
  if (new URL(link.url).origin === location.origin) link.url = new URL(`#code=${link.code}`, location.href).href;
  return link;
}

export function Account() {
  const [code, setCode] = useState<SignInLink>();
  const { now } = useCluster();
  const change = (form: FormData) =>
    call('POST', '/v1/session/password', { current: form.get('current'), ...passwordOf(form) });
  return (
    <>
      <Heading title="Users and devices">
        <Action label="Sign in a phone" needs="viewer" done="Code created" run={() => createQrCode().then(setCode)} />
        {identity.value?.isUser && (
          <Action label="Change my password" needs="viewer" done="Password changed" run={change}>
            <p>This signs out your other devices.</p>
            <input hidden readOnly autocomplete="username" value={identity.value.name} />
            <Field label="Current password" name="current" type="password" autocomplete="current-password" required />
            <NewPassword />
          </Action>
        )}
      </Heading>
      {code && now < code.expiresAt && (
        <Card title="Scan this with the phone's camera">
          <QrCode text={code.url} />
          <p>The code works once, within 2 minutes. It signs a phone in as you at {new URL(code.url).host}.</p>
        </Card>
      )}
      {identity.value?.isUser && <SecondFactor />}
      {can('admin') && <Users />}
      <Devices />
    </>
  );
}

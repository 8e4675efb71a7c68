import { useState } from 'preact/hooks';
import type { ApiTokenView, IssuedToken } from '#features/cluster/api-access/model.ts';
import { parseDurationMs } from '#model/human-units.ts';
import { Action, Field, textOf } from '../components/forms.tsx';
import { Card, Heading, Loaded } from '../components/layout.tsx';
import { NeedsRole } from '../components/needs-role.tsx';
import { Table } from '../components/table.tsx';
import { ago, dateTime } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useQuery } from '../state/query.ts';
import { can, ROLES } from '../state/session.ts';

function issue(form: FormData): Promise<IssuedToken> {
  const expires = textOf(form, 'expires');
  const expiresMs = parseDurationMs(expires);
  if (expires && !expiresMs) throw new Error('Expires after: expected a duration such as 30d, or nothing.');
  return call('POST', '/v1/api-tokens', { name: textOf(form, 'name'), role: textOf(form, 'role'), expiresMs });
}

const Revoke = ({ id, name, kind }: ApiTokenView) => (
  <Action
    label="Revoke"
    destructive
    needs="admin"
    done={`${name} revoked`}
    run={() => call('DELETE', v1`/api-tokens/${id}`)}
  >
    <p>
      {kind === 'token'
        ? `Revoke ${name}? Clients that use it, and its sessions, lose access at once.`
        : `End this session of ${name}? If it is your own, you are signed out.`}
    </p>
  </Action>
);

const List = ({ rows, empty }: { rows: ApiTokenView[]; empty: string }) => (
  <Table
    rows={rows}
    id={(one) => one.id}
    pageSize={20}
    empty={empty}
    columns={{
      Name: (one) => one.name,
      Role: (one) => one.role,
      Created: (one) => `${ago(one.createdAt)} by ${one.createdBy}`,
      Expires: (one) => (one.expiresAt === null ? 'never' : dateTime(one.expiresAt)),
      Actions: Revoke,
    }}
  />
);

function TokenLists() {
  const query = useQuery<{ items: ApiTokenView[] }>('/v1/api-tokens');
  const [issued, setIssued] = useState<IssuedToken>();
  return (
    <>
      <Heading title="API tokens">
        <Action label="New token" needs="admin" done="Token created" run={async (form) => setIssued(await issue(form))}>
          <Field label="Name" name="name" required />
          <Field label="Role" name="role" options={ROLES} hint="Each role includes the ones before it." />
          <Field label="Expires after" name="expires" initial="90d" hint="Empty for a token that never expires." />
        </Action>
      </Heading>
      {issued && (
        <Card
          title={`The token for ${issued.name}`}
          actions={
            <button type="button" onClick={() => setIssued(undefined)}>
              Hide
            </button>
          }
        >
          <p>Copy it now: it is not shown again.</p>
          <pre class="select-all">{issued.token}</pre>
        </Card>
      )}
      <Loaded query={query}>
        {({ items }) => (
          <>
            <Card title="Tokens">
              <List rows={items.filter(({ kind }) => kind === 'token')} empty="No tokens yet." />
            </Card>
            <Card title="Browser sessions">
              <List rows={items.filter(({ kind }) => kind === 'session')} empty="No sessions." />
            </Card>
          </>
        )}
      </Loaded>
    </>
  );
}

export const Tokens = () => (can('admin') ? <TokenLists /> : <NeedsRole needs="admin" />);

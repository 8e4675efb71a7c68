import { useState } from 'preact/hooks';
import type { AllowListView, AllowResult } from '#features/applications/host-access/schemas.ts';
import { describeUser } from '#features/applications/host-access/text.ts';
import type { MissingGrants } from '#services/api/schemas.ts';
import { ApiError, call } from '../state/api.ts';
import { useList } from '../state/query.ts';
import { can } from '../state/session.ts';
import { Action, Check } from './forms.tsx';
import { Card, Notice } from './layout.tsx';
import { LoadedTable, Table } from './table.tsx';

const GRANTS: Record<string, string> = {
  privileged: 'Every device and capability: full control of the machine.',
  'engine-socket': "Docker's socket: full control of the machine.",
  unconfined: 'Running without the protection of seccomp, AppArmor or SELinux.',
  'host-network': "The machine's network, including services that listen only on localhost.",
  'host-pid': "Seeing and signalling the machine's processes.",
  'host-ipc': "The shared memory of the machine's processes.",
  'host-uts': "The machine's host name.",
  'host-userns': "The machine's user ids, including root.",
  'host-cgroup': "Seeing the machine's control groups.",
  'cap:ALL': 'Every Linux capability: full control of the machine.',
};

function describe({ entry }: { entry: string }): string {
  if (entry.startsWith('/'))
    return `${entry.endsWith(':ro') ? 'Reading' : 'Reading, changing and deleting'} everything in this path.`;
  return GRANTS[entry] ?? 'This Linux capability. Some, such as SYS_ADMIN, give full control of the machine.';
}

const COLUMNS = { Entry: ({ entry }: { entry: string }) => <code>{entry}</code>, Grants: describe };

/** What a plan needs of the allow-lists. It has a form of its own, so keep it outside other forms. */
export function AllowNeeds({ missing, onAllowed }: { missing: MissingGrants; onAllowed: () => unknown }) {
  const lacking = useList<AllowListView>('/v1/allow').items.filter(({ name }) =>
    missing.some(({ nodes }) => nodes.includes(name)),
  );
  const open = lacking.flatMap(({ name, optedOut }) => (optedOut ? [] : name));
  const entriesFor = (node?: string) =>
    missing.flatMap(({ entry, nodes }) => (!node || nodes.includes(node) ? entry : []));
  const { stack, task } = missing[0] ?? {};
  const allow = async (form: FormData) => {
    const targets = form.has('all') ? [undefined] : open.filter((node) => form.has(`on ${node}`));
    if (targets.length === 0) throw new Error('Choose at least one machine.');
    const results = await Promise.all(
      targets.map((node) =>
        call<AllowResult>('POST', '/v1/allow', { node, all: !node, stack, task, entries: entriesFor(node) }),
      ),
    );
    await onAllowed();
    return { warnings: results.flatMap(({ warnings }) => warnings) };
  };
  return (
    <Card title="Needs access to the machine">
      <p>A task runs on, and fails over to, only the machines that allow all it needs.</p>
      <Table rows={missing} columns={{ ...COLUMNS, 'Missing on': ({ nodes }) => nodes.join(', ') }} />
      {lacking
        .filter(({ optedOut }) => optedOut)
        .map(({ name }) => (
          <Notice key={name}>
            {name} has opted out, so only <code>task-org allow</code> on that machine can add entries.
          </Notice>
        ))}
      {!can('admin') && <Notice>Only an admin can allow this. Ask one to open the same plan.</Notice>}
      {open.length > 0 && (
        <div class="actions">
          <Action label="Allow" needs="admin" done="Allowed" run={allow}>
            <p>On the chosen machines, {describeUser({ stack, task })} can then use:</p>
            <Table rows={missing} columns={COLUMNS} />
            <Check name="all" label="All machines, including those that join later" />
            {open.map((node) => (
              <Check key={node} name={`on ${node}`} label={node} />
            ))}
          </Action>
        </div>
      )}
    </Card>
  );
}

/** For requests that are refused, not planned. `offer` shows what the last one in `attempt` lacked. */
export function useAllowOffer() {
  const [missing, setMissing] = useState<MissingGrants>();
  const attempt = (request: Promise<unknown>) => {
    setMissing(undefined);
    return request.catch((error: unknown) => {
      if (!(error instanceof ApiError) || !error.view.missingGrants?.length) throw error;
      setMissing(error.view.missingGrants);
    });
  };
  const offer = missing && (
    <>
      <Notice tone="bad">No machine allows this yet. Try again once one does.</Notice>
      <AllowNeeds missing={missing} onAllowed={() => setMissing(undefined)} />
    </>
  );
  return { attempt, offer };
}

/** An entry for all machines is listed once. */
export function AllowLists() {
  const query = useList<AllowListView>('/v1/allow');
  const all = query.items.flatMap(({ name, optedOut, entries }) =>
    entries.map((one) => ({ ...one, optedOut, node: one.source === 'all' ? undefined : name })),
  );
  type Row = (typeof all)[number];
  const id = (row: Row) => `${row.node} ${row.source} ${describeUser(row)} ${row.entry}`;
  const where = (row: Row): string => {
    const ignoring = query.items.flatMap(({ name, optedOut }) => (optedOut ? name : [])).join(', ');
    if (!row.node) return `all machines${ignoring && ` except ${ignoring}`}`;
    return `${row.node}${row.isIgnored ? ', which has opted out and ignores it' : ''}`;
  };
  const remove = ({ entry, node, source, optedOut, stack, task }: Row) => {
    if (source === 'configuration') return <small>It is in the machine's configuration.</small>;
    if (node && optedOut) return <small>Only that machine can remove it.</small>;
    return (
      <Action
        label="Remove"
        destructive
        done={`${entry} removed`}
        run={() => call('POST', '/v1/allow/remove', { entries: [entry], node, all: !node, stack, task })}
      >
        <p>
          Remove {entry} from {node ?? 'all machines'}? Containers that need it keep running, but cannot restart there.
        </p>
      </Action>
    );
  };
  return (
    <Card title="Allow-lists">
      <LoadedTable
        query={query}
        rows={[...new Map(all.map((row) => [id(row), row])).values()]}
        id={id}
        empty="No entries yet. A plan that needs a path or a privilege of a machine asks for it."
        columns={{ ...COLUMNS, For: describeUser, On: where, ...(can('admin') && { Actions: remove }) }}
      />
    </Card>
  );
}

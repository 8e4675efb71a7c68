import type { SecretView } from '#features/applications/secrets/model.ts';
import { Action, Field, Search, textOf } from '../components/forms.tsx';
import { Card, Heading, Link } from '../components/layout.tsx';
import { LoadedTable } from '../components/table.tsx';
import { TaskLinks } from '../components/task-links.tsx';
import { ago, matches } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useList } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { can } from '../state/session.ts';

type Kind = 'secret' | 'config';
const MAX_VALUE_KIB = 60;

async function store(kind: Kind, name: string, form: FormData, replace: boolean): Promise<void> {
  const file = form.get('file') as File;
  const text = form.get('value') as string;
  if (!file.name === !text) throw new Error('Either type a value or choose a file.');
  const value = file.name ? file : new Blob([text]);
  if (value.size > MAX_VALUE_KIB * 1024) throw new Error(`The value exceeds the limit of ${MAX_VALUE_KIB} KiB.`);
  const data = btoa(Array.from(new Uint8Array(await value.arrayBuffer()), (one) => String.fromCharCode(one)).join(''));
  await call('POST', `/v1/${kind}s`, { name, data, replace });
}

const Value = () => (
  <>
    <Field label="Value" name="value" rows={3} hint="Stored exactly as typed. It cannot be read back." />
    <Field label="Or a file" name="file" type="file" />
  </>
);

const Actions = ({ kind, item: { name, stack, tasks, otherUsers } }: { kind: Kind; item: SecretView }) => (
  <div class="chips">
    {/* A stack's own value is named after its content, so only a deployment changes it. */}
    {stack === undefined && (
      <Action label="Replace" done={`${name} replaced`} run={(form) => store(kind, name, form, true)}>
        <p>Replicas get the new value of {name} at their next start.</p>
        <Value />
      </Action>
    )}
    {tasks.length === 0 && !otherUsers && (
      <Action label="Remove" destructive done={`${name} removed`} run={() => call('DELETE', v1`/${kind}s/${name}`)}>
        <p>Remove {name}? It stays in the trash, under Volumes, for seven days.</p>
      </Action>
    )}
  </div>
);

function List({ kind, title, search }: { kind: Kind; title: string; search: string }) {
  const query = useList<SecretView>(`/v1/${kind}s`);
  return (
    <Card
      title={title}
      actions={
        <Action
          label={`New ${kind}`}
          done={`The ${kind} is stored`}
          run={(form) => store(kind, textOf(form, 'name'), form, false)}
        >
          <Field label="Name" name="name" required />
          <Value />
        </Action>
      }
    >
      <LoadedTable
        query={query}
        rows={query.items.filter(({ name, stack }) => matches(search, name, stack))}
        id={(one) => one.name}
        pageSize={20}
        empty={query.items.length > 0 ? `No ${kind} matches.` : `No ${kind}s yet.`}
        columns={{
          Name: (one) => (
            <>
              {one.name} {one.registry && <small>login for {one.registry}</small>}
            </>
          ),
          Stack: (one) => <Link to="stacks" name={one.stack} />,
          'Used by': (one) =>
            one.registry
              ? 'image pulls'
              : (one.tasks.length === 0 && one.otherUsers?.join(', ')) || <TaskLinks names={one.tasks} />,
          Stored: (one) => ago(one.createdAt),
          ...(can('operator') && { Actions: (one: SecretView) => <Actions kind={kind} item={one} /> }),
        }}
      />
    </Card>
  );
}

export function Secrets() {
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Secrets and configs">
        <Search label="Search names" value={search} onChange={setSearch} />
      </Heading>
      <List kind="secret" title="Secrets" search={search} />
      <List kind="config" title="Configs" search={search} />
    </>
  );
}

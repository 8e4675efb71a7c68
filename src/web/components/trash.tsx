import type { TrashRestore, TrashView } from '#features/data/trash/schemas.ts';
import { describeContents, describeRestore, describeSubject, LIVE_FOLDERS_HINT } from '#features/data/trash/text.ts';
import { ago } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useList, useQuery } from '../state/query.ts';
import { can } from '../state/session.ts';
import { HistoryLink } from './edit-link.tsx';
import { Action } from './forms.tsx';
import { Card, Loaded } from './layout.tsx';
import { Table } from './table.tsx';

const dryRun = (path: string, signal: AbortSignal) => call<TrashRestore>('POST', path, undefined, signal);

function Plan({ path }: { path: string }) {
  const query = useQuery(`${path}?dryRun=true`, { everyMs: 10_000, load: dryRun });
  return <Loaded query={query}>{(plan) => describeRestore(plan).map((line) => <p key={line}>{line}</p>)}</Loaded>;
}

function Actions({ entry }: { entry: TrashView }) {
  const { id, kind, name, hasLiveFolders } = entry;
  const path = v1`/trash/${id}`;
  const done = `${name} is back from the trash${hasLiveFolders ? `. ${LIVE_FOLDERS_HINT}` : ''}`;
  return (
    <div class="chips">
      {kind === 'stack' && <HistoryLink stack={name} />}
      <Action label="Restore" done={done} run={() => call('POST', `${path}/restore`)}>
        <p>
          Bring back the {describeSubject(entry)} ({describeContents(entry)})?
        </p>
        <Plan path={`${path}/restore`} />
      </Action>
      <Action label="Delete" destructive done={`${name} deleted`} run={() => call('DELETE', path)}>
        <p>
          Delete the {describeSubject(entry)} ({describeContents(entry)}) from every machine? This cannot be undone.
        </p>
      </Action>
    </div>
  );
}

/** It shows nothing while the trash is empty. */
export function Trash() {
  const { items } = useList<TrashView>('/v1/trash');
  if (items.length === 0) return null;
  return (
    <Card title="Trash">
      <p>Deleted stacks, tasks, backups and secrets stay here for seven days, unless a machine needs the space.</p>
      <Table
        rows={items}
        id={({ id }) => id}
        empty=""
        columns={{
          Name: ({ name }) => name,
          Kind: ({ kind }) => kind,
          Deleted: ({ at }) => ago(at),
          Data: describeContents,
          ...(can('operator') && { Actions: (entry: TrashView) => <Actions entry={entry} /> }),
        }}
      />
    </Card>
  );
}

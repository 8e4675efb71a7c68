import { describeCopies, describeVolumeSize } from '#services/api/copies-text.ts';
import type { TrialView, VolumeView } from '#services/api/schemas-data.ts';
import { Action, Search } from '../components/forms.tsx';
import { Badge, Card, Heading, Link } from '../components/layout.tsx';
import { ReplicationBadge } from '../components/replication.tsx';
import { LoadedTable } from '../components/table.tsx';
import { Trash } from '../components/trash.tsx';
import { ago, bytes, count, matches, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { download } from '../state/download.ts';
import { useList } from '../state/query.ts';
import { href, useParam } from '../state/router.ts';
import { can } from '../state/session.ts';
import { isProjectFiles, volumeName } from '../volume-name.ts';

async function verify(path: string): Promise<void> {
  const { ok, error } = await call<TrialView>('POST', `${path}/verify`);
  if (!ok) throw new Error(`The test restore failed: ${error}`);
}

function Actions({ volume }: { volume: VolumeView }) {
  const { id, task, removed, backups } = volume;
  const name = volumeName(volume);
  const path = v1`/volumes/${id}`;
  return (
    <div class="chips">
      {backups > 0 && (
        <>
          <a class="button" href={href('volumes', id)}>
            Browse
          </a>
          <Action
            label="Download"
            done={`Downloading the current backup of ${name}`}
            run={() => download(`${path}/files`, `${id}.tar`)}
          />
          <Action label="Verify" done={`The current backup of ${name} restores correctly`} run={() => verify(path)} />
        </>
      )}
      {removed && !isProjectFiles(task) && (
        <Action label="Remove" destructive done={`${id} removed`} run={() => call('DELETE', path)}>
          <p>
            Delete the data of {id} ({describeVolumeSize(volume, bytes)}) and all its backups from every machine? This
            cannot be undone.
          </p>
        </Action>
      )}
    </div>
  );
}

const Backups = ({ volume }: { volume: VolumeView }) => (
  <>
    {volume.removed ? (
      count(volume.backups, 'backup')
    ) : (
      <a href={href('tasks', volume.task, 'backups')}>{count(volume.backups, 'backup')}</a>
    )}
    {volume.recoveryPointAt !== null && <small> as of {ago(volume.recoveryPointAt)}</small>}
    <p class="tinted warn">{volume.error || volume.verifiedError}</p>
  </>
);

export function Volumes() {
  const query = useList<VolumeView>('/v1/volumes');
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Volumes" />
      <Trash />
      <Card title="Data by replica" actions={<Search label="Search volumes" value={search} onChange={setSearch} />}>
        <LoadedTable
          query={query}
          rows={query.items.filter((one) => matches(search, one.id, one.filesOf?.task, volumeName(one)))}
          id={(one) => one.id}
          empty={query.items.length > 0 ? 'No volume matches.' : 'No volumes yet. A task that names one creates it.'}
          columns={{
            Name: (one) => volumeName(one),
            Task: ({ task, slot, removed, filesOf }) => (
              <>
                {(filesOf || !removed) && <Link to="tasks" name={filesOf?.task ?? task} />}{' '}
                {removed ? (
                  <Badge state={isProjectFiles(task) ? 'project files' : 'removed'} />
                ) : (
                  slot > 0 && <small>replica {slot}</small>
                )}
              </>
            ),
            'Mounted at': (one) =>
              one.volumes
                .flatMap(({ name, path, label }) => (label !== name && path.endsWith(`/${name}`) ? [] : path))
                .join(', ') || NONE,
            Machine: (one) => <Link to="machines" name={one.node} />,
            Size: (one) => (one.backups > 0 ? `${bytes(one.sizeBytes)}, ${count(one.files, 'file')}` : NONE),
            Backups: (one) => <Backups volume={one} />,
            'Copies elsewhere': (one) =>
              one.replication ? (
                <ReplicationBadge view={one.replication} />
              ) : (
                <span class={one.copies < one.copiesWanted ? 'tinted warn' : undefined}>
                  {describeCopies(one.copies, one.copiesWanted)}
                </span>
              ),
            ...(can('operator') && { Actions: (one: VolumeView) => <Actions volume={one} /> }),
          }}
        />
      </Card>
    </>
  );
}

import { describeCopies, describeVolumeSize } from '#services/api/copies-text.ts';
import type { TrialView, VolumeView } from '#services/api/schemas-data.ts';
import type { NamedVolume } from '#services/api/schemas-named-volumes.ts';
import { describeMounts, storedWith } from '#services/api/volume-text.ts';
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

/** A volume, with the fields of the data set that stores it. */
type Row = VolumeView & NamedVolume;

async function verify(path: string): Promise<void> {
  const { ok, error } = await call<TrialView>('POST', `${path}/verify`);
  if (!ok) throw new Error(`The test restore failed: ${error}`);
}

function Actions({ volume }: { volume: Row }) {
  const { id, name, ref, task, node, removed, dangling, backups } = volume;
  const path = v1`/volumes/${id}`;
  const only = ref === id ? '' : `?path=${encodeURIComponent(volume.path)}`;
  return (
    <div class="chips">
      {backups > 0 && (
        <>
          <a class="button" href={href('volumes', id) + only}>
            Browse
          </a>
          <Action
            label="Download"
            done={`Downloading the current backup of ${name}`}
            run={() => download(`${path}/files${only && `${only}&archive=true`}`, `${ref}.tar`)}
          />
          <Action label="Verify" done={`The current backup of ${name} restores correctly`} run={() => verify(path)} />
        </>
      )}
      {dangling && ref !== id && (
        <Action
          label="Remove"
          destructive
          done={`${name} removed`}
          run={() => call('DELETE', v1`/named-volumes/${ref}`)}
        >
          <p>
            Delete the volume {name}? It stays in the trash for seven days.
            {node !== null && ` ${task} restarts, because it is stored with its volumes.`}
          </p>
        </Action>
      )}
      {removed && ref === id && (
        <Action label="Remove" destructive done={`${id} removed`} run={() => call('DELETE', path)}>
          <p>
            Delete the data of {id} ({describeVolumeSize(volume, bytes)}) and all its backups? They stay in the trash
            for seven days.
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

function sizeOf(volume: Row, all: readonly Row[]): string {
  if (volume.backups === 0) return NONE;
  const others = storedWith(volume, all);
  const together = others > 0 ? `, with ${count(others, 'other volume')}` : '';
  return `${bytes(volume.sizeBytes)}, ${count(volume.files, 'file')}${together}`;
}

function UsedBy({ volume }: { volume: Row }) {
  const { dangling, mounts, stack, task, slot } = volume;
  if (dangling)
    return (
      <>
        <Badge state="unused" /> <small>of {stack ?? task}</small>
      </>
    );
  return describeMounts(volume).map((text, i) => (
    <p key={text}>
      <a href={href('tasks', mounts[i]?.task ?? task)}>
        <code>{text}</code>
      </a>{' '}
      {slot > 0 && <small>replica {slot}</small>}
    </p>
  ));
}

export function Volumes() {
  const query = useList<NamedVolume>('/v1/named-volumes');
  const sets = new Map(useList<VolumeView>('/v1/volumes').items.map((one) => [one.id, one]));
  const rows = query.items.flatMap((one): Row[] => {
    const set = sets.get(one.set);
    return set === undefined ? [] : [{ ...set, ...one }];
  });
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Volumes" />
      <Trash />
      <Card title="All volumes" actions={<Search label="Search volumes" value={search} onChange={setSearch} />}>
        <LoadedTable
          query={query}
          rows={rows.filter((one) => matches(search, one.id, one.name, ...describeMounts(one)))}
          id={(one) => `${one.id}/${one.path}`}
          empty={query.items.length > 0 ? 'No volume matches.' : 'No volumes yet. A task that names one creates it.'}
          columns={{
            Name: (one) => <code>{one.name}</code>,
            'Used by': (one) => <UsedBy volume={one} />,
            Machine: (one) => <Link to="machines" name={one.node} />,
            Size: (one) => sizeOf(one, rows),
            Backups: (one) => <Backups volume={one} />,
            'Copies elsewhere': (one) =>
              one.replication ? (
                <ReplicationBadge view={one.replication} />
              ) : (
                <span class={one.copies < one.copiesWanted ? 'tinted warn' : undefined}>
                  {describeCopies(one.copies, one.copiesWanted)}
                </span>
              ),
            ...(can('operator') && { Actions: (one: Row) => <Actions volume={one} /> }),
          }}
        />
      </Card>
    </>
  );
}

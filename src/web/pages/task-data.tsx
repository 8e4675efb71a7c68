import type { RevisionView } from '#features/applications/rolling-updates/schemas.ts';
import { describeKeptFor } from '#model/kept-backups.ts';
import { describeCopies } from '#services/api/copies-text.ts';
import { describeKind } from '#services/api/lost-writes-text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { BackupView, VolumeView } from '#services/api/schemas-data.ts';
import { BackupActions } from '../components/backup-actions.tsx';
import { HistoryLink } from '../components/edit-link.tsx';
import { Exposure } from '../components/exposure.tsx';
import { Action, Check } from '../components/forms.tsx';
import { Badge, Card, Facts, Notice, StateWithReason } from '../components/layout.tsx';
import { OffsiteCoverage } from '../components/offsite.tsx';
import { Replication } from '../components/replication.tsx';
import { LoadedTable } from '../components/table.tsx';
import { VerifyCheck, verifyIfChecked } from '../components/verify-check.tsx';
import { ago, backupTime, bytes, count, dateTime, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useList } from '../state/query.ts';
import { href } from '../state/router.ts';
import { can } from '../state/session.ts';

export const Backups = ({ task }: { task: TaskView }) => (
  <>
    <Replication task={task} />
    <BackupList task={task} />
  </>
);

/** One service on earlier data or an earlier image may not fit the others. */
const WayBack = ({ task: { stack } }: { task: TaskView }) =>
  stack ? (
    <p class="chips">
      The services of {stack} go back together. <HistoryLink stack={stack} label={`History of ${stack}`} />
    </p>
  ) : null;

/** A held off-site snapshot has no row, so the button is above the list. */
function Holds({ owner, reasons }: { owner: string; reasons: string[] }) {
  const release = async (): Promise<void> => {
    const { items } = await call<{ items: VolumeView[] }>('GET', v1`/volumes?task=${owner}`);
    for (const { id, held } of items) if (held) await call('POST', v1`/volumes/${id}/release`);
  };
  return (
    <Notice>
      {reasons.map((reason) => `A backup is held: ${reason}\n`)}
      <Action label="Release" needs="admin" done="Released" run={release}>
        <p>Let the held backups of {owner} expire like the others? Do so once you have all the files that you want.</p>
      </Action>
      {!can('admin') && 'An admin can release it.'}
    </Notice>
  );
}

function BackupList({ task }: { task: TaskView }) {
  const owner = task.group ?? task.name;
  const query = useList<BackupView>(v1`/backups?task=${owner}`);
  const { data } = task;
  const backUp = (
    <Action
      label="Back up now"
      done="Backup saved as a manual backup"
      run={() => call('POST', v1`/tasks/${owner}/backup?pin=true`)}
    />
  );
  return (
    <Card title="Backups" actions={(data || task.group) && backUp}>
      <WayBack task={task} />
      {data?.held && <Holds owner={owner} reasons={data.held.map(({ reason }) => reason)} />}
      <Facts
        items={{
          'Would lose': <Exposure task={task} />,
          'Copies elsewhere': data && describeCopies(data.copies, data.copiesWanted),
          'Off-site snapshot': task.offsite && <OffsiteCoverage coverage={task.offsite} />,
          'Last test restore': data && (data.verifiedError || ago(data.verifiedAt)),
          'Last comparison with the volume': data && (data.comparedError ?? ago(data.comparedAt ?? null)),
          'Last started from its backup': data && (data.drilledError || ago(data.drilledAt)),
        }}
      />
      <LoadedTable
        query={query}
        rows={query.items.toSorted((a, b) => b.at - a.at)}
        id={(one) => `${one.set}${one.id}${one.kind}`}
        empty="No backups."
        columns={{
          Taken: backupTime,
          Replica: (one) => one.slot,
          Kind: (one) => (
            <>
              <Badge state={describeKind(one)} />{' '}
              {one.keptFor && <span class="badge plain">{describeKeptFor(one.keptFor)}</span>}{' '}
              {one.held && <Badge state="held" />} <small>{one.reason}</small>
            </>
          ),
          Size: (one) => `${bytes(one.sizeBytes)}, ${count(one.files, 'file')}`,
          'Stored on': (one) => one.holders.join(', '),
          Actions: (one) =>
            can('operator') && (
              <div class="chips">
                <a
                  class="button"
                  href={`${href('volumes', one.set)}?backup=${one.id}${one.kind === 'branch' ? '&view=changes' : ''}`}
                >
                  {one.kind === 'branch' ? 'Compare' : 'Browse'}
                </a>
                <BackupActions backup={one} />
              </div>
            ),
        }}
      />
    </Card>
  );
}

export function Revisions({ task }: { task: TaskView }) {
  const { name, stack } = task;
  const query = useList<RevisionView>(v1`/tasks/${name}/history`);
  return (
    <Card title="Revisions">
      <WayBack task={task} />
      <LoadedTable
        query={query}
        rows={query.items.toReversed()}
        id={(one) => one.revision}
        columns={{
          Revision: (one) => one.revision,
          Created: (one) => dateTime(one.at),
          Status: (one) => <StateWithReason state={one.status} reason={one.message} />,
          Image: (one) => one.image || NONE,
          Change: (one) => one.change,
          Actions: (one) =>
            !stack &&
            one !== query.items.at(-1) && (
              <Action
                label="Roll back"
                done="Rollback started"
                run={async (form) => {
                  const withData = form.has('data');
                  if (withData) await verifyIfChecked(form, one.backups);
                  return await call('POST', v1`/tasks/${name}/rollback`, { to: one.revision, withData });
                }}
              >
                <p>
                  Return {name} to revision {one.revision}?
                </p>
                {one.backups.length > 0 && <Check name="data" label="Also restore the data it had then" />}
                {one.backups.length > 0 && <VerifyCheck isOptional />}
              </Action>
            ),
        }}
      />
    </Card>
  );
}

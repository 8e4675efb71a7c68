import { describeCost, describeUnread } from '#model/restore-cost-text.ts';
import type { RestoreCost } from '#model/restore-needs.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import type { BackupView, RestoreView } from '#services/api/schemas-data.ts';
import { backupTime } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { awaitData } from '../state/restored-data.ts';
import { Action } from './forms.tsx';
import { VerifyCheck, verifyIfChecked } from './verify-check.tsx';

interface Props {
  backup: Pick<BackupView, 'set' | 'id' | 'at' | 'spanMs' | 'kind' | 'newest' | 'isUndoPoint'> & { pinned?: boolean };
  onDone?: <T>(result: T) => T;
}

function Cost({ set, id }: Pick<Props['backup'], 'set' | 'id'>) {
  const { data } = useQuery<RestoreCost>(v1`/volumes/${set}/restore-cost?backup=${id}`, { everyMs: 60_000 });
  if (!data) return null;
  const unread = describeUnread([data]);
  return (
    <>
      <p>
        {describeCost([data])} {unread}
      </p>
      {unread && <VerifyCheck />}
    </>
  );
}

function Restore({ backup, onDone }: Props) {
  const { set, id, kind } = backup;
  const isBranch = kind === 'branch';
  return (
    <Action
      label={isBranch ? 'Use this data' : 'Restore'}
      done={isBranch ? 'Data restored' : 'Backup restored'}
      run={async (form) => {
        await verifyIfChecked(form, [{ set }]);
        const done = await call<RestoreView>('POST', v1`/volumes/${set}/restore`, { backup: id, stop: true });
        onDone?.(done);
        return { ...done, outcome: () => awaitData(done.into ?? set) };
      }}
    >
      <p>
        Return all data of {set} to {backupTime(backup)}? A running task restarts. Its current data is kept as{' '}
        {UNDO_POINT_TEXT}.
      </p>
      <Cost set={set} id={id} />
    </Action>
  );
}

function Discard({ backup, onDone }: Props) {
  const { set, id, kind, pinned, isUndoPoint } = backup;
  const isBranch = kind === 'branch';
  const noun = isUndoPoint ? 'Undo point' : isBranch ? 'Branch' : 'Backup';
  return (
    <Action
      label="Discard"
      destructive
      done={`${noun} discarded`}
      run={() => call('DELETE', v1`/volumes/${set}/backups/${id}?keepManual=${String(isBranch)}`).then(onDone)}
    >
      <p>
        Delete the {noun.toLowerCase()} of {backupTime(backup)}? The present data stays.{' '}
        {isUndoPoint || (isBranch && pinned)
          ? 'So does a backup with this data. Other data stays in the trash for seven days.'
          : `The ${kind} stays in the trash for seven days.`}
      </p>
    </Action>
  );
}

/** A stack goes back as a whole, through its history. Only the writes that a failover left behind are in none of its points. */
export function BackupActions(props: Props) {
  const { set, kind, pinned, newest, isUndoPoint } = props.backup;
  const isBranch = kind === 'branch';
  const isOfStack = useCluster().tasks.some(({ name, stack }) => stack && name === set.replace(/\.\d+$/, ''));
  return (
    <>
      {(!isOfStack || (isBranch && !isUndoPoint)) && <Restore {...props} />}
      {(isBranch || (pinned && !newest)) && <Discard {...props} />}
    </>
  );
}

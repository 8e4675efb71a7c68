import type { UpdatesView } from '#features/applications/stack-updates/model.ts';
import { formatDuration, parseDurationMs } from '#model/human-units.ts';
import { shortImageId } from '#model/image-reference.ts';
import { zoneWarning } from '#model/typed-values.ts';
import { ago, dateTime, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { Action, Check, Field, textOf } from './forms.tsx';
import { Card, Notice, StateWithReason } from './layout.tsx';
import { Table } from './table.tsx';
import { FailureLog, Notes, TrialOutcome } from './trial.tsx';

const TRY = 'First run the new version on a test stack (--try)';

function precautionsOf(form: FormData) {
  const age = textOf(form, 'minAge');
  const minAgeMs = parseDurationMs(age);
  if (age !== '' && minAgeMs === undefined) throw new Error('Minimum age: enter a duration such as 3d.');
  return { try: form.has('try') || undefined, minAgeMs: minAgeMs || undefined };
}

export function StackUpdates({ stack }: { stack: string }) {
  const path = v1`/stacks/${stack}/updates`;
  const { data } = useQuery<UpdatesView>(path);
  const newer = useCluster().tasks.filter((task) => task.stack === stack && task.newerImage);
  if (data === undefined) return null;
  const { items, schedule, excluded, warnings } = data;
  const tried = items.find(({ trial }) => trial)?.trial;
  // The answer repeats the warnings that the dialog has shown.
  const send = (method: string, suffix: string, body?: object) => call(method, path + suffix, body).then(() => {});
  const saveSchedule = async (form: FormData) => {
    const [cron, timezone] = [textOf(form, 'cron'), textOf(form, 'timezone')];
    const problem = cron !== '' && timezone !== schedule?.timezone && zoneWarning(timezone);
    if (problem) throw new Error(problem);
    const { nextAt: _, ...kept } = schedule ?? {};
    if (cron === '') await send('DELETE', '/schedule');
    else await send('PUT', '/schedule', { ...kept, cron, timezone, ...precautionsOf(form) });
  };
  const notes = [...excluded.map(({ service, reason }) => `${service} is left out: ${reason}`), ...warnings].map(
    (text) => <Notice key={text}>{text}</Notice>,
  );
  const actions = (
    <>
      <Action
        label="Update now"
        done="Update started"
        run={(form) =>
          send('POST', '', { retry: form.has('retry'), force: form.has('force') || undefined, ...precautionsOf(form) })
        }
      >
        <p>Pull the images of {stack}? If one is newer, a stack with data is stopped, backed up and started again.</p>
        {notes}
        <Check name="try" label={TRY} />
        <Check name="retry" label="Also try versions that have failed (--retry)" />
        <Check name="force" label="Also take an image that would no longer find its volumes (--force)" />
      </Action>
      <Action label="Schedule" done="Schedule saved" run={saveSchedule}>
        <Field
          label="Times"
          name="cron"
          initial={schedule?.cron ?? '0 4 * * *'}
          hint="A cron pattern. Empty for never."
        />
        <Field
          label="Time zone"
          name="timezone"
          required
          initial={schedule?.timezone ?? Intl.DateTimeFormat().resolvedOptions().timeZone}
        />
        <Field
          label="Minimum age"
          name="minAge"
          initial={schedule?.minAgeMs ? formatDuration(schedule.minAgeMs) : ''}
          hint="How long the cluster must have known an image, such as 3d. Empty for no wait."
        />
        <Check name="try" label={TRY} initial={schedule?.try} />
        {notes}
      </Action>
    </>
  );
  return (
    <Card title="Image updates" actions={actions}>
      <p>
        {newer.length > 0 && `A newer image is available for ${newer.map(({ name }) => name).join(', ')}. `}
        {schedule?.nextAt
          ? `Scheduled: ${schedule.cron} (${schedule.timezone}), next at ${dateTime(schedule.nextAt)}.`
          : 'No updates are scheduled.'}
        {schedule?.minAgeMs && ` An image must be ${formatDuration(schedule.minAgeMs)} old.`}
        {schedule?.try && ' It first runs on a test stack.'}
      </p>
      {items.length > 0 && (
        <Table
          rows={items}
          pageSize={3}
          columns={{
            Started: (one) => ago(one.startedAt),
            Outcome: (one) => <StateWithReason state={one.state} reason={one.summary} />,
            ...(tried && {
              Trial: ({ trial }: UpdatesView['items'][number]) => (trial ? <TrialOutcome trial={trial} /> : NONE),
            }),
            Changes: ({ changes, edits = [] }) =>
              [
                ...changes.map(({ service, to }) => `${service} ${shortImageId(to)}`),
                ...edits.map(({ service, action }) => `${service} ${action}`),
              ].join(', ') || NONE,
          }}
        />
      )}
      <Notes notes={tried?.notes ?? []} of="the last trial's test stack" />
      {tried?.outcome === 'failed' && <FailureLog purpose="update" key={tried.at} stack={stack} />}
    </Card>
  );
}

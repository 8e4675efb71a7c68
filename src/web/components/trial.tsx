import type { FailureLogView } from '#features/applications/test-stacks/schemas.ts';
import type { TrialResult } from '#model/test-stacks.ts';
import { dateTime, duration } from '../format.ts';
import { v1 } from '../state/api.ts';
import { useQuery } from '../state/query.ts';
import { can } from '../state/session.ts';
import { Loaded, Notice } from './layout.tsx';

// What the start of a test stack has shown, in a check or before an update.

const BADGES = {
  passed: ['good', 'passed'],
  failed: ['bad', 'failed'],
  'not-tried': ['warn', 'not tried'],
} as const;

export function TrialOutcome({ trial: { outcome, reason, startMs } }: { trial: TrialResult }) {
  const [tone, label] = BADGES[outcome];
  return (
    <>
      <span class={`badge ${tone}`}>{label}</span> <small>{reason || `healthy after ${duration(startMs)}`}</small>
    </>
  );
}

export const Notes = ({ notes, of }: { notes: readonly string[]; of: string }) =>
  notes.length > 0 ? <Notice tone="plain">{[`Notes on ${of}:`, ...notes].join('\n')}</Notice> : null;

type Failure = { stack: string; purpose: FailureLogView['purpose'] };

/** A stack keeps only the output of its last failure of each kind, so the summary says which that was. */
function KeptOutput({ stack, purpose }: Failure) {
  const query = useQuery<{ items: FailureLogView[] }>(v1`/stacks/${stack}/checks/logs`, {
    everyMs: Number.POSITIVE_INFINITY,
  });
  return (
    <Loaded query={query}>
      {({ items }) => {
        const log = items.find((one) => one.purpose === purpose);
        return log === undefined ? null : (
          <details>
            <summary>
              Output of the test stack that failed in {purpose === 'update' ? 'a trial' : 'a check'} at{' '}
              {dateTime(log.at)}
            </summary>
            <pre>{log.text || 'Its services printed nothing.'}</pre>
          </details>
        );
      }}
    </Loaded>
  );
}

export const FailureLog = (failure: Failure) => (can('operator') ? <KeptOutput {...failure} /> : null);

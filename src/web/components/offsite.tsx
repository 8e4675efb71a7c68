import { describeOffsiteCoverage, whatComesBack, whatIsLost } from '#features/data/offsite/text.ts';
import type { OffsiteCoverageView, SiteWhatIfView } from '#model/offsite-views.ts';
import { age, ago, count, NONE } from '../format.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { Link, Loaded, Notice, Stat, type Tone } from './layout.tsx';
import { Table } from './table.tsx';

export const OFFSITE_TONES = {
  ok: 'good',
  new: 'plain',
  none: 'warn',
  incomplete: 'warn',
  failing: 'warn',
  stale: 'bad',
  damaged: 'bad',
  'not-found': 'bad',
} satisfies Record<string, Tone>;

export const OffsiteCoverage = ({ coverage }: { coverage: OffsiteCoverageView }) => (
  <>
    <span class={`tinted ${OFFSITE_TONES[coverage.state]}`}>{describeOffsiteCoverage(coverage, ago)}</span>{' '}
    {coverage.target && (
      <>
        at <a href="#/offsite">{coverage.target}</a>{' '}
      </>
    )}
    <small>{coverage.reason}</small>
  </>
);

/** The age of the oldest off-site data. Nothing without a target. */
export function OffsiteStat() {
  const coverages = useCluster().tasks.flatMap(({ offsite }) => offsite ?? []);
  if (coverages.length === 0) return null;
  const times = coverages.flatMap(({ dataAt, state }) => (state === 'ok' || state === 'stale' ? (dataAt ?? []) : []));
  const uncovered = coverages.length - times.length;
  const isBad = coverages.some(({ state }) => OFFSITE_TONES[state] === 'bad');
  return (
    <Stat
      label="Off-site snapshot"
      value={times.length > 0 ? `${age(Math.min(...times))} old` : isBad ? 'Uncertain' : 'None'}
      tone={isBad ? 'bad' : uncovered > 0 ? 'warn' : 'plain'}
    >
      {uncovered > 0 ? `${count(uncovered, 'task')} not covered` : 'covers every task'}
    </Stat>
  );
}

export const NoTarget = () => (
  <Notice>
    There is no off-site target. Losing every machine would lose everything, except exports that you keep elsewhere. Add
    one with <code>task-org offsite add</code>.
  </Notice>
);

export function SiteLoss() {
  const query = useQuery<SiteWhatIfView>('/v1/cluster/what-if', { everyMs: 3000 });
  return (
    <Loaded query={query}>
      {({ targets, items }) =>
        targets.length === 0 ? (
          <NoTarget />
        ) : (
          <Table
            rows={items.toSorted((a, b) => Number(a.state === 'ok') - Number(b.state === 'ok'))}
            pageSize={8}
            empty="There are no tasks or schedules."
            columns={{
              Name: ({ kind, name }) => (kind === 'task' ? <Link to="tasks" name={name} /> : `${name} (schedule)`),
              'Comes back': whatComesBack,
              'As of': ({ target, dataAt, snapshotAt }) =>
                target ? `${ago(dataAt ?? snapshotAt)}, at ${target}` : NONE,
              'Would lose': (one) => <span class={`tinted ${OFFSITE_TONES[one.state]}`}>{whatIsLost(one)}</span>,
            }}
          />
        )
      }
    </Loaded>
  );
}

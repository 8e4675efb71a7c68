import type { JobSpec } from '#features/compute/jobs/model.ts';
import type { JobDetail, JobWhy } from '#features/compute/jobs/schemas.ts';
import { quoteWord } from '#model/shell-words.ts';
import { Action, Check, Choice } from '../components/forms.tsx';
import { Badge, Card, Facts, Heading, Link, Loaded, Stat, StateWithReason, toneOf } from '../components/layout.tsx';
import { Logs } from '../components/logs.tsx';
import { LoadedTable, Table } from '../components/table.tsx';
import { bytes, dateTime, duration, NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useQuery } from '../state/query.ts';
import { navigate, useParam } from '../state/router.ts';
import { JobFiles } from './job-files.tsx';
import { Members } from './job-members.tsx';
import { runTime } from './jobs.tsx';

type Props = { job: JobDetail };

function Actions({ job, name }: Props & { name: string }) {
  const path = v1`/jobs/${name}`;
  const isArray = job.name !== name;
  if (job.finishedAt === null)
    return (
      <Action key="cancel" label="Cancel job" done="Job cancelled" run={() => call('POST', `${path}/cancel`)}>
        <p>Cancel {isArray ? `every unfinished member of ${name}` : name}?</p>
      </Action>
    );
  return (
    <>
      <Action
        label="Rerun"
        done="Job queued"
        run={(form) => call('POST', `${path}/rerun?failed=${form.has('failed')}`)}
      >
        <p>Run {name} again with the same inputs? The new results replace its files.</p>
        {isArray && job.state !== 'succeeded' && <Check name="failed" label="Only the members that did not succeed" />}
      </Action>
      {job.submission === name && (
        <Action
          label="Remove"
          destructive
          done="Job removed"
          run={() => call('DELETE', path).then(() => navigate('jobs'))}
        >
          <p>Remove {name} with its logs and files?</p>
        </Action>
      )}
    </>
  );
}

function Details({ job, isArray }: Props & { isArray: boolean }) {
  const { tasks, files = {}, dependsOn, retries, timeLimitMs } = job.spec as JobSpec;
  return (
    <Card title="Details">
      <Facts
        items={{
          Submitted: dateTime(job.submittedAt),
          ...(!isArray && {
            'Member of': job.submission !== job.name && <Link to="jobs" name={job.submission} />,
            'Run time': runTime(job),
            Strategy: job.strategy,
            Reason: job.reason,
          }),
          'Time limit': timeLimitMs > 0 && duration(timeLimitMs),
          Retries: retries > 0 && retries,
          'Depends on': dependsOn.length > 0 && (
            <div class="chips">
              {dependsOn.map((one) => (
                <Link key={one.job} to="jobs" name={one.job} />
              ))}
            </div>
          ),
          Inputs: [files.script ?? [], files.inputs ?? [], files.stdin ? 'standard input' : []].flat().join(', '),
          Outputs: files.outputs?.join(', '),
        }}
      />
      {tasks.map(({ spec }) => (
        <figure key={spec.name}>
          <figcaption>
            Command{tasks.length > 1 && ` of ${spec.name}`} <small>{spec.image && `in ${spec.image}`}</small>
          </figcaption>
          <pre>{[...spec.command, ...spec.args].map(quoteWord).join(' ') || "The image's own command."}</pre>
        </figure>
      ))}
      {!isArray && (
        <Table
          rows={job.tasks}
          columns={{
            Task: (one) => one.name,
            State: (one) => <Badge state={one.state} />,
            Machine: (one) => <Link to="machines" name={one.node} />,
            Cores: (one) => one.cpus,
            Memory: (one) => (one.memoryBytes > 0 ? bytes(one.memoryBytes) : 'no limit'),
            'Exit code': (one) => one.exitCode ?? NONE,
          }}
        />
      )}
    </Card>
  );
}

function Attempts({ job }: Props) {
  const query = useQuery<JobWhy>(v1`/jobs/${job.name}/why`, { everyMs: 5000 });
  return (
    <Card title="Attempts">
      <LoadedTable
        query={query}
        rows={query.data?.attempts.toReversed() ?? []}
        empty="None has ended yet."
        columns={{
          Attempt: (one) => one.attempt,
          Outcome: (one) => <StateWithReason state={one.outcome} reason={one.reason} />,
          Machines: (one) => one.machines.join(', ') || NONE,
          Time: (one) => dateTime(one.at),
        }}
      />
    </Card>
  );
}

function Output({ job }: Props) {
  const [task, setTask] = useParam('task', job.tasks[0]?.name);
  const [attempt, setAttempt] = useParam('attempt', 'latest');
  const earlier = job.history.map((one) => one.attempt).filter((one) => one > 0 && one < job.attempts);
  const path = v1`/jobs/${job.name}/logs?task=${task}` + (attempt === 'latest' ? '' : `&attempt=${Number(attempt)}`);
  return (
    <Logs key={job.attempts} name={job.name} path={path}>
      {earlier.length > 0 && (
        <Choice
          label="Attempt"
          value={attempt}
          onChange={setAttempt}
          options={['latest', ...new Set(earlier.reverse().map(String))]}
        />
      )}
      {job.tasks.length > 1 && (
        <Choice label="Task" value={task} onChange={setTask} options={job.tasks.map((one) => one.name)} />
      )}
    </Logs>
  );
}

export function Job({ name }: { name: string }) {
  const query = useQuery<JobDetail>(v1`/jobs/${name}`);
  return (
    <Loaded query={query}>
      {(job) => {
        // An array is answered with one of its members.
        const isArray = job.name !== name;
        const phase = `${job.state}/${job.attempts}`;
        return (
          <>
            <Heading title={name} state={job.state}>
              <Actions job={job} name={name} />
            </Heading>
            {isArray && (
              <div class="stats">
                <Stat
                  label="Members"
                  value={Object.values(job.counts)
                    .reduce((sum, jobs) => sum + jobs)
                    .toLocaleString()}
                />
                {Object.entries(job.counts).map(([state, jobs]) => (
                  <Stat
                    key={state}
                    label={state.replace(/^./, (first) => first.toUpperCase())}
                    value={jobs.toLocaleString()}
                    tone={toneOf(state)}
                  />
                ))}
              </div>
            )}
            <Details job={job} isArray={isArray} />
            {isArray && <Members name={name} states={Object.keys(job.counts)} />}
            {!isArray && job.attempts > 0 && <Attempts key={`attempts/${phase}`} job={job} />}
            {(job.spec as JobSpec).files?.outputs && <JobFiles key={job.finishedAt} name={name} isArray={isArray} />}
            {!isArray && job.attempts > 0 && <Output job={job} />}
          </>
        );
      }}
    </Loaded>
  );
}

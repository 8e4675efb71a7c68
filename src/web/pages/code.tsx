import { useState } from 'preact/hooks';
import type { CaseResult } from '#features/compute/code-runs/model.ts';
import type { RunPage, RunView } from '#features/compute/code-runs/schemas.ts';
import { Action, Choice, Search, toast } from '../components/forms.tsx';
import { Badge, Card, Empty, Facts, Heading, Link, Loaded, Notice, PrimaryLink } from '../components/layout.tsx';
import { Pager, Table } from '../components/table.tsx';
import { ago, bytes, dateTime, duration, NONE } from '../format.ts';
import { call, request, v1 } from '../state/api.ts';
import { download } from '../state/download.ts';
import { useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { can } from '../state/session.ts';
import { NewRun } from './code-form.tsx';

const STATUSES: readonly RunView['status'][] = [
  'pending',
  'compiling',
  'running',
  'retrying',
  'success',
  'compile-failed',
  'run-failed',
  'cancelled',
  'unknown-error',
];
const PREVIEW_CHARACTERS = 20_000;

const isGood = ({ verdict }: CaseResult): boolean => verdict === 'passed' || verdict === 'completed';
const score = ({ cases }: RunView): string | undefined => cases && `${cases.filter(isGood).length} of ${cases.length}`;

/** `path` names one file of a tar. */
const fileUrl = (id: string, file: string, path?: string): string =>
  path === undefined ? v1`/code/${id}/files/${file}` : v1`/code/${id}/files/${file}?path=${path}`;

const NewLink = () => <PrimaryLink to="#/code/new" label="New run" needs="submitter" />;

export function Runs() {
  const [page, setPage] = useParam('page', '1');
  const [id, setId] = useParam('id');
  const [user, setUser] = useParam('user');
  const [status, setStatus] = useParam('status', 'all');
  const [since, setSince] = useParam('since', 'all');
  const filters = {
    id,
    user,
    page,
    limit: '25',
    ...(status !== 'all' && { status }),
    ...(since !== 'all' && { since }),
  };
  const query = useQuery<RunPage>(
    `/v1/code?${new URLSearchParams(Object.entries(filters).filter(([, value]) => value))}`,
    { everyMs: 1000 },
  );
  const filter = (set: (value: string) => void) => (value: string) => {
    set(value);
    setPage('1');
  };
  return (
    <>
      <Heading title="Compile and run">
        <NewLink />
      </Heading>
      <Card
        title="Runs"
        actions={
          <>
            <Choice label="Status" value={status} onChange={filter(setStatus)} options={['all', ...STATUSES]} />
            <Choice label="Period" value={since} onChange={filter(setSince)} options={['all', '10m', '1h', '1d']} />
            <Search label="Id" value={id} onChange={filter(setId)} />
            <Search label="User" value={user} onChange={filter(setUser)} />
          </>
        }
      >
        <Loaded query={query}>
          {(found) => (
            <>
              <Table
                rows={found.items}
                empty="No runs found."
                columns={{
                  Id: (run) => <Link to="code" name={run.id} />,
                  Status: (run) => <Badge state={run.status} />,
                  Source: (run) => run.spec.sourceName ?? 'zip',
                  User: (run) => run.spec.user || NONE,
                  Submitted: (run) => ago(run.submittedAt),
                  Cases: (run) => score(run) ?? NONE,
                  'Run time': (run) => duration(run.execute?.wallMs),
                }}
              />
              <Pager page={found.page} pages={found.pages} onChange={(next) => setPage(String(next))} />
            </>
          )}
        </Loaded>
      </Card>
    </>
  );
}

async function loadPreview(path: string, signal: AbortSignal): Promise<string> {
  const text = await (await request('GET', path, undefined, signal)).text();
  return text.length > PREVIEW_CHARACTERS
    ? `${text.slice(0, PREVIEW_CHARACTERS)}\n… download the file for the rest`
    : text;
}

function Download({ url, label }: { url: string; label: string }) {
  const save = () => download(url).catch((error: Error) => toast.set({ text: error.message, isError: true }));
  if (!can('submitter')) return <span class="badge">{label}</span>;
  return (
    <button type="button" onClick={save}>
      {label}
    </button>
  );
}

function Preview({ title, url }: { title: string; url: string }) {
  const query = useQuery(url, { load: loadPreview, everyMs: Infinity });
  return (
    <Card title={title}>
      <Loaded query={query}>{(text) => (text ? <pre>{text}</pre> : <Empty>Empty.</Empty>)}</Loaded>
    </Card>
  );
}

function Cases({ run, cases }: { run: RunView; cases: readonly CaseResult[] }) {
  const [shown, show] = useState(cases.find((one) => !isGood(one)));
  const wasCompared = shown?.verdict === 'passed' || shown?.verdict === 'wrong-answer';
  const previews = [
    ['Input', 'cases', 'in'],
    ...(wasCompared ? [['Expected output', 'cases', 'out'] as const] : []),
    ['Output', 'case-outputs', 'stdout'],
    ['Error output', 'case-outputs', 'stderr'],
  ] as const;
  return (
    <>
      <Card title="Test cases" actions={`${score(run)} succeeded`}>
        <Table
          rows={cases}
          columns={{
            Case: (one) => (
              <button
                type="button"
                disabled={!can('submitter')}
                aria-pressed={one.name === shown?.name}
                onClick={() => show(one)}
              >
                {one.name}
              </button>
            ),
            Verdict: (one) => (
              <>
                <span class={`badge ${isGood(one) ? 'good' : 'bad'}`}>{one.verdict}</span>{' '}
                {one.line && `at line ${one.line}`}
              </>
            ),
            'Exit code': (one) => one.exitCode,
            Time: (one) => duration(one.wallMs),
            'CPU time': (one) => duration(one.cpuMs),
            Memory: (one) => bytes(one.peakMemoryBytes),
          }}
        />
      </Card>
      {shown?.truncated && <Notice>Only the start of the output of {shown.name} is kept.</Notice>}
      {shown && can('submitter') && (
        <div class="fields" key={shown.name}>
          {previews.map(([title, file, extension]) => (
            <Preview
              key={title}
              title={`${title} of ${shown.name}`}
              url={fileUrl(run.id, file, `${shown.name}.${extension}`)}
            />
          ))}
        </div>
      )}
    </>
  );
}

function phaseTitle(run: RunView, phase: 'compile' | 'execute'): string {
  if (phase === 'execute' && run.cases)
    return `execute (${run.status === 'success' ? 'slowest' : 'first failed'} case)`;
  return run[phase]?.cached ? `${phase} (cached)` : phase;
}

function Result({ id }: { id: string }) {
  const query = useQuery<RunView>(v1`/code/${id}`, { everyMs: 500 });
  return (
    <Loaded query={query}>
      {(run) => (
        <>
          <Heading title={`Run ${run.id}`} state={run.status}>
            {run.finishedAt === null && (
              <Action
                label="Cancel run"
                needs="submitter"
                done="Run cancelled"
                run={() => call('POST', v1`/code/${id}/cancel`)}
              />
            )}
            <NewLink />
          </Heading>
          {run.message && <Notice>{run.message}</Notice>}
          <Card title="Result">
            <Facts
              items={{
                Submitted: dateTime(run.submittedAt, 'millisecond'),
                Machine: run.node,
                Attempt: run.attempt,
                User: run.spec.user,
                Image: run.spec.image,
              }}
            />
            <Table
              rows={(['compile', 'execute'] as const).filter((phase) => run.spec[phase])}
              columns={{
                Phase: (phase) => phaseTitle(run, phase),
                Command: (phase) => <code>{run.spec[phase]?.command}</code>,
                'Exit code': (phase) => run[phase]?.exitCode ?? NONE,
                Time: (phase) => duration(run[phase]?.wallMs),
                'CPU time': (phase) => duration(run[phase]?.cpuMs),
                Memory: (phase) => bytes(run[phase]?.peakMemoryBytes),
                'Limit reached': (phase) => run[phase]?.limit ?? NONE,
              }}
            />
          </Card>
          {run.cases && <Cases key={run.id} run={run} cases={run.cases} />}
          {run.files
            .filter(
              (file) =>
                can('submitter') && file.sizeBytes > 0 && (run.cases ? /^compile-/ : /std(out|err)$/).test(file.name),
            )
            .map((file) => (
              <Preview key={file.name} title={file.name} url={fileUrl(run.id, file.name)} />
            ))}
          {run.outputs?.length ? (
            <Card title="Output files">
              <div class="chips">
                {run.outputs.map(({ path, sizeBytes }) => (
                  <Download key={path} url={fileUrl(run.id, 'outputs', path)} label={`${path} (${bytes(sizeBytes)})`} />
                ))}
              </div>
            </Card>
          ) : null}
          <Card title="Downloads">
            <div class="chips">
              {run.files.map((file) => (
                <Download
                  key={file.name}
                  url={fileUrl(run.id, file.name)}
                  label={`${file.name} (${bytes(file.sizeBytes)})`}
                />
              ))}
            </div>
          </Card>
        </>
      )}
    </Loaded>
  );
}

export const Run = ({ name }: { name: string }) => (name === 'new' ? <NewRun /> : <Result id={name} />);

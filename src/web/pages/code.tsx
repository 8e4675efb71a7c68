import type { RunPage, RunView } from '../../features/code/schemas.ts';
import { Action, Choice, Search, toast } from '../components/forms.tsx';
import { Badge, Card, Facts, Heading, Link, Loaded, Notice } from '../components/layout.tsx';
import { Pager, Table } from '../components/table.tsx';
import { ago, bytes, dateTime, duration, NONE } from '../format.ts';
import { call, request, v1 } from '../state/api.ts';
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

const NewLink = () =>
  can('submitter') ? (
    <a class="button primary" href="#/code/new">
      New run
    </a>
  ) : null;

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

async function download(path: string): Promise<void> {
  const response = await request('GET', path);
  const link = document.createElement('a');
  link.download = /filename="(.+)"/.exec(response.headers.get('content-disposition') ?? '')?.[1] ?? 'download';
  link.href = URL.createObjectURL(await response.blob());
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

function Preview({ id, file }: { id: string; file: string }) {
  const query = useQuery(v1`/code/${id}/files/${file}`, { load: loadPreview, everyMs: Infinity });
  return (
    <Card title={file}>
      <Loaded query={query}>{(text) => <pre>{text}</pre>}</Loaded>
    </Card>
  );
}

function Result({ id }: { id: string }) {
  const query = useQuery<RunView>(v1`/code/${id}`, { everyMs: 500 });
  const save = (file: string) =>
    download(v1`/code/${id}/files/${file}`).catch((error: Error) => toast.set({ text: error.message, isError: true }));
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
                Submitted: dateTime(run.submittedAt),
                Machine: run.node,
                Attempt: run.attempt,
                User: run.spec.user,
                Image: run.spec.image,
              }}
            />
            <Table
              rows={(['compile', 'execute'] as const).filter((phase) => run.spec[phase])}
              columns={{
                Phase: (phase) => (run[phase]?.cached ? `${phase} (cached)` : phase),
                Command: (phase) => <code>{run.spec[phase]?.command}</code>,
                'Exit code': (phase) => run[phase]?.exitCode ?? NONE,
                Time: (phase) => duration(run[phase]?.wallMs),
                Memory: (phase) => bytes(run[phase]?.peakMemoryBytes),
                'Limit reached': (phase) => run[phase]?.limit ?? NONE,
              }}
            />
          </Card>
          {run.files
            .filter((file) => can('submitter') && file.sizeBytes > 0 && /std(out|err)$/.test(file.name))
            .map((file) => (
              <Preview key={file.name} id={run.id} file={file.name} />
            ))}
          <Card title="Downloads">
            <div class="chips">
              {run.files.map((file) => (
                <button type="button" key={file.name} disabled={!can('submitter')} onClick={() => save(file.name)}>
                  {file.name} ({bytes(file.sizeBytes)})
                </button>
              ))}
            </div>
          </Card>
        </>
      )}
    </Loaded>
  );
}

export const Run = ({ name }: { name: string }) => (name === 'new' ? <NewRun /> : <Result id={name} />);

import type { JobFile, JobFileList } from '#features/compute/job-files/schemas.ts';
import { Action, Search } from '../components/forms.tsx';
import { Card, Loaded, Notice } from '../components/layout.tsx';
import { Table } from '../components/table.tsx';
import { bytes, count, matches } from '../format.ts';
import { v1 } from '../state/api.ts';
import { download } from '../state/download.ts';
import { useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { can } from '../state/session.ts';

export function JobFiles({ name, isArray }: { name: string; isArray: boolean }) {
  const path = v1`/jobs/${name}/files`;
  const query = useQuery<JobFileList>(path, { everyMs: 10_000 });
  const [search, setSearch] = useParam('file');
  const { files = 0, incompleteJobs = 0 } = query.data ?? {};
  const archive = `${name}${incompleteJobs > 0 ? '-partial' : ''}.tar`;
  const save = (file: string) =>
    download(`${path}/content?path=${encodeURIComponent(file)}`, file.slice(file.lastIndexOf('/') + 1));
  return (
    <Card
      title="Files"
      actions={
        files > 0 && (
          <>
            <Search label="Search files" value={search} onChange={setSearch} />
            <Action
              label="Download all"
              done={`Downloading ${archive}`}
              run={() => download(`${path}/archive?partial=${incompleteJobs > 0}`, archive)}
            />
          </>
        )
      }
    >
      <Loaded query={query}>
        {({ items, sizeBytes }) => (
          <>
            {files > 0 && incompleteJobs > 0 && (
              <Notice>
                These files may be incomplete: {isArray ? `${incompleteJobs} of the members did` : 'the job did'} not
                succeed.
              </Notice>
            )}
            <Table
              rows={items.filter((one) => matches(search, one.path))}
              id={(one) => one.path}
              pageSize={15}
              empty={files > 0 ? 'No file matches.' : 'No files are kept so far.'}
              columns={{
                Path: (one) => <code>{one.path}</code>,
                Size: (one) => (one.kind === 'link' ? 'link' : bytes(one.sizeBytes)),
                'Stored on': (one) => one.holders.join(', ') || <span class="tinted bad">no live machine</span>,
                ...(can('operator') && {
                  Actions: (one: JobFile) =>
                    one.kind === 'file' && (
                      <Action label="Download" done={`Downloading ${one.path}`} run={() => save(one.path)} />
                    ),
                }),
              }}
            />
            {files > 0 && (
              <small>
                {count(files, 'file')}, {bytes(sizeBytes)}
                {files > items.length &&
                  `. The first ${items.length.toLocaleString()} are listed; the archive has all.`}
              </small>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

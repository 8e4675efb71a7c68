import type { StackFiles, StackRevision } from '#features/applications/compose/schemas.ts';
import { HistoryLink } from '../components/edit-link.tsx';
import { Choice } from '../components/forms.tsx';
import { Card, Heading, Loaded } from '../components/layout.tsx';
import { Difference } from '../components/stack-plan.tsx';
import { LoadedTable } from '../components/table.tsx';
import { dateTime, NONE } from '../format.ts';
import { v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useList, useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { can } from '../state/session.ts';

const ORIGINS = { cli: 'command line', page: 'page', api: 'API' };

const useFiles = (name: string, revision: string) =>
  useQuery<StackFiles>(v1`/stacks/${name}/files?revision=${revision}`, { everyMs: Number.POSITIVE_INFINITY });

/** `stored`: the revisions that have files, newest first. */
function Comparison({ name, stored }: { name: string; stored: string[] }) {
  const [from, setFrom] = useParam('from', stored[1] ?? stored[0]);
  const [to, setTo] = useParam('to', stored[0]);
  const [before, after] = [useFiles(name, from), useFiles(name, to)];
  const choices = (
    <>
      <Choice label="From" value={from} onChange={setFrom} options={stored} />
      <Choice label="To" value={to} onChange={setTo} options={stored} />
    </>
  );
  return (
    <Card title="Difference" actions={choices}>
      <Loaded query={before}>
        {(one) => <Loaded query={after}>{(other) => <Difference before={one} after={other} />}</Loaded>}
      </Loaded>
    </Card>
  );
}

export function StackRevisions({ name }: { name: string }) {
  const query = useList<StackRevision>(v1`/stacks/${name}/revisions`);
  const hasFailed = useCluster().failedDeployments?.some(({ stack }) => stack === name);
  const fate = hasFailed ? 'failed, and was rolled back' : 'current';
  const stored = query.items.flatMap(({ revision, hasFiles }) => (hasFiles ? String(revision) : []));
  return (
    <>
      <Heading title={`Revisions of ${name}`}>
        <HistoryLink stack={name} />
      </Heading>
      {can('operator') && stored.length > 0 && <Comparison name={name} stored={stored} />}
      <Card title="Revisions">
        <LoadedTable
          query={query}
          rows={query.items}
          columns={{
            Revision: (one) => `${one.revision}${one === query.items[0] ? ` (${fate})` : ''}`,
            Deployed: (one) => dateTime(one.at),
            By: (one) => one.by || NONE,
            Through: (one) => ORIGINS[one.origin],
            Files: (one) => (one.hasFiles ? 'stored' : 'not stored'),
          }}
        />
      </Card>
    </>
  );
}

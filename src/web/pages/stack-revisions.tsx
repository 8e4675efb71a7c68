import type { StackFiles, StackRevision } from '#features/applications/compose/schemas.ts';
import { Choice } from '../components/forms.tsx';
import { Card, Empty, ErrorNotice, Heading, Loaded, Notice } from '../components/layout.tsx';
import { Difference, StackPlan, usePlan } from '../components/stack-plan.tsx';
import { LoadedTable } from '../components/table.tsx';
import { dateTime, NONE } from '../format.ts';
import { v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useList, useQuery } from '../state/query.ts';
import { href, useParam } from '../state/router.ts';
import { can } from '../state/session.ts';
import { useDeployed } from '../state/stack-files.ts';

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

function Rollback({ name, revision }: { name: string; revision: string }) {
  const { data: target, error: notLoaded } = useFiles(name, revision);
  const { data: deployed, error, setDeploying } = useDeployed(name);
  const { plan, planAgain, ...check } = usePlan(
    target &&
      deployed && {
        name,
        files: target.files,
        variables: target.variables,
        replication: target.replication ?? 'default',
        from: target.revision,
        basis: deployed.latest,
      },
  );
  const failure = notLoaded ?? error ?? check.error ?? check.mistake;
  return (
    <Card title={`Roll back to revision ${revision}`} actions={<a href={href('stacks', name, 'revisions')}>Cancel</a>}>
      <Notice>
        Data is not rolled back: the services of revision {revision} start on the present volumes. If a newer version
        has converted the data, restore a backup too.
      </Notice>
      <ErrorNotice error={failure} />
      {plan && deployed ? (
        <StackPlan label="Roll back" {...{ plan, deployed, planAgain, setDeploying }} />
      ) : (
        !failure && <Empty>Checking…</Empty>
      )}
    </Card>
  );
}

export function StackRevisions({ name }: { name: string }) {
  const query = useList<StackRevision>(v1`/stacks/${name}/revisions`);
  const hasFailed = useCluster().failedDeployments?.some(({ stack }) => stack === name);
  const fate = hasFailed ? 'failed, and was rolled back' : 'current';
  const [rollback] = useParam('rollback');
  const stored = query.items.flatMap(({ revision, hasFiles }) => (hasFiles ? String(revision) : []));
  const files = (one: StackRevision) => {
    if (!one.hasFiles) return 'not stored';
    if (one === query.items[0] || !can('operator')) return 'stored';
    return <a href={`${href('stacks', name, 'revisions')}?rollback=${one.revision}`}>Roll back to {one.revision}</a>;
  };
  return (
    <>
      <Heading title={`Revisions of ${name}`}>
        <a href={href('stacks', name)}>Back to {name}</a>
      </Heading>
      {can('operator') && rollback ? (
        <Rollback name={name} revision={rollback} />
      ) : (
        <Card title="Revisions">
          <LoadedTable
            query={query}
            rows={query.items}
            columns={{
              Revision: (one) => `${one.revision}${one === query.items[0] ? ` (${fate})` : ''}`,
              Deployed: (one) => dateTime(one.at),
              By: (one) => one.by || NONE,
              Through: (one) => ORIGINS[one.origin],
              Files: files,
            }}
          />
        </Card>
      )}
      {can('operator') && !rollback && stored.length > 1 && <Comparison name={name} stored={stored} />}
    </>
  );
}

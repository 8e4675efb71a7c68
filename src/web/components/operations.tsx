import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { Action } from './forms.tsx';
import { Card, StateWithReason } from './layout.tsx';
import { Table } from './table.tsx';

/** With `task`, only those that concern the task of that name. */
export function Operations({ task }: { task?: string }) {
  const operations = useCluster().operations?.filter(({ tasks }) => task === undefined || tasks.includes(task));
  if (!operations?.length) return null;
  return (
    <Card title="Operations">
      <Table
        rows={operations}
        pageSize={5}
        columns={{
          Operation: ({ what }) => what,
          State: ({ state, phase }) => <StateWithReason state={state} reason={phase} />,
          Actions: ({ id, what, ifCancelled }) => (
            <Action
              key={id}
              label="Cancel"
              done="Operation cancelled"
              run={() => call('DELETE', v1`/operations/${id}`)}
            >
              <p>
                Cancel the {what}? Then {ifCancelled}.
              </p>
            </Action>
          ),
        }}
      />
    </Card>
  );
}

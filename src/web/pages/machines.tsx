import type { PendingNodes } from '#features/cluster/join-codes/schemas.ts';
import type { NodeLoad } from '#model/facts.ts';
import { WhatIf } from '../components/exposure.tsx';
import { Action, Field, textOf } from '../components/forms.tsx';
import { Badge, Card, Facts, Heading, Link, NotFound, Notice } from '../components/layout.tsx';
import { Paths } from '../components/paths.tsx';
import { LoadedTable, Table } from '../components/table.tsx';
import { bytes, percent } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useCluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { TaskList } from './tasks.tsx';
import { lazy } from '../components/lazy.tsx';

const AllowLists = lazy(() => import('../components/allow.tsx'), 'AllowLists');
const DiskUsage = lazy(() => import('../components/disk-usage.tsx'), 'DiskUsage');
const MachineCharts = lazy(() => import('./machine-charts.tsx'), 'MachineCharts');

function Pending() {
  const query = useQuery<PendingNodes>('/v1/pending-nodes', { everyMs: 5000 });
  return (
    <Card title="Waiting to join">
      <LoadedTable
        query={query}
        rows={query.data?.items ?? []}
        id={(one) => one.id}
        empty={
          query.data?.enabled
            ? 'Start task-org-peer on a machine in this network, and it appears here.'
            : 'mDNS is off on this peer. Add machines with task-org token.'
        }
        columns={{
          Name: (one) => one.name,
          Address: (one) => one.address,
          Version: (one) => one.version,
          Actions: (one) => (
            <Action
              label="Admit"
              needs="admin"
              done={`${one.name} joined`}
              run={(form) => call('POST', v1`/pending-nodes/${one.id}/admit`, { code: textOf(form, 'code') })}
            >
              <Field label="Pairing code" name="code" required hint={`Printed by task-org-peer on ${one.name}.`} />
            </Action>
          ),
        }}
      />
    </Card>
  );
}

export function Machines() {
  const { nodes } = useCluster();
  return (
    <>
      <Heading title="Machines" />
      <Card title="Members">
        <Table
          rows={nodes}
          columns={{
            Name: (node) => <Link to="machines" name={node.name} />,
            Status: (node) => (
              <>
                <Badge state={node.status} /> {node.availability === 'drain' && <Badge state="drain" />}
              </>
            ),
            Condition: (node) =>
              node.condition === 'ok' ? 'ok' : node.condition && <small class="tinted warn">{node.condition}</small>,
            Role: (node) => node.role,
            Replicas: (node) => (node.status === 'dead' ? 0 : node.copies),
            Cores: (node) => node.cpus,
            Memory: (node) => bytes(node.memoryBytes),
            Runtimes: (node) => node.runtimes.join(', '),
            Version: (node) => node.version,
          }}
        />
      </Card>
      <DiskUsage />
      {nodes.length > 1 && <Paths />}
      <AllowLists />
      <Pending />
    </>
  );
}

const sensorsOf = ({ cpuFrequencyMHz, temperatureC, fansRpm, battery, gpus }: NodeLoad) => ({
  Clock: cpuFrequencyMHz !== null && `${Math.round(cpuFrequencyMHz)} MHz`,
  Temperature: temperatureC === null ? 'no sensor' : `${Math.round(temperatureC)} °C`,
  Fans: fansRpm.map((rpm) => `${rpm} rpm`).join(', '),
  Battery: battery && `${battery.percent}%${battery.charging ? ', charging' : ''}`,
  'GPU load': gpus.map(({ usage }) => (usage === null ? 'unknown' : percent(usage))).join(', '),
});

export function Machine({ name }: { name: string }) {
  const { nodes, tasks } = useCluster();
  const node = nodes.find((one) => one.name === name || one.id === name);
  if (!node) return <NotFound what={`machine named ${name}`} />;
  const load = node.load as NodeLoad | null;
  return (
    <>
      <Heading title={node.name} state={node.status}>
        {node.availability === 'drain' ? (
          <Action
            key="undrain"
            label="Undrain"
            done={`${name} takes tasks again`}
            run={() => call('POST', v1`/nodes/${node.id}/undrain`)}
          />
        ) : (
          <Action label="Drain" done={`Draining ${name}`} run={() => call('POST', v1`/nodes/${node.id}/drain`)}>
            <p>Move the tasks of {name} to other machines, and give it no new ones?</p>
          </Action>
        )}
      </Heading>
      {node.faults?.map(({ kind, affects, cause, remedy, recovering }) => (
        <Notice key={kind} tone={affects.length > 0 && !recovering ? 'bad' : 'warn'}>
          {recovering ? `Recovering. Was: ${cause}.` : `Fault: ${cause}.\nRemedy: ${remedy}.`}
        </Notice>
      ))}
      {node.problems.length > 0 && <Notice>{node.problems.join('\n')}</Notice>}
      <Card title="Details">
        <Facts
          items={{
            Role: node.role,
            Availability: node.availability,
            Address: node.address.split('/p2p/')[0],
            Platform: node.os && `${node.os}/${node.arch}`,
            Cores: node.cpus,
            Memory: bytes(node.memoryBytes),
            ...(load && sensorsOf(load)),
            Labels: Object.entries(node.labels)
              .map((pair) => pair.join('='))
              .join(', '),
          }}
        />
      </Card>
      <MachineCharts node={node.id} />
      <DiskUsage node={node.id} />
      <TaskList tasks={tasks.filter(({ slots }) => slots.some(({ nodeId }) => nodeId === node.id))} />
      {node.status === 'alive' && (
        <Card title="If it died now">
          <WhatIf node={node.name} />
        </Card>
      )}
    </>
  );
}

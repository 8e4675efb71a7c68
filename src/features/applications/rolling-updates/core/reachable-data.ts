import { isTunnel, othersOn, programName } from '#core/state/exposure.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { TaskRecord } from '#model/records.ts';
import { networkMode, networksOf } from '#model/task-network.ts';
import { writesData } from './data-risk.ts';

// The data that a task may change, in its own mounts or over the network.

const DATABASES =
  /^(postg|pgvecto|timescale|mysql|mariadb|mssql|mongo|redis|valkey|influx|elastic|opensearch|clickhouse|couch|cassandra|minio)/;
const WEB_PORTS = [80, 443];

const isKnownDatabase = ({ spec }: TaskRecord): boolean => DATABASES.test(programName(spec.image));
const externalDataLabel = ({ spec }: TaskRecord): string | undefined =>
  spec.labels['task-org.external-data']?.toLowerCase();

/** Whether a label says that the task changes data outside its stack, which may be outside the cluster too. */
export const declaresExternalData = (task: TaskRecord): boolean => externalDataLabel(task) === 'true';

function neighboursOf(state: ClusterState, task: TaskRecord): TaskRecord[] {
  const mode = networkMode(task.spec);
  if (mode === 'none') return [];
  // A program on its machine's network reaches every network.
  if (mode === 'host')
    return [...state.tasks.values()].filter(
      (one) => !one.spec.managed && (isKnownDatabase(one) || networkMode(one.spec) === 'host'),
    );
  return networksOf(task.spec).flatMap(({ name }) => {
    const others = othersOn(state, task, name);
    const hasProxy = [task, ...others].some(({ spec }) => spec.ports.some(({ host }) => WEB_PORTS.includes(host)));
    return hasProxy ? others.filter(isKnownDatabase) : others;
  });
}

/** Finds the tasks on this task's networks that may store its data. On a reverse proxy's network, only known databases count. */
export function databasesOf(state: ClusterState, task: TaskRecord): TaskRecord[] {
  if (externalDataLabel(task) === 'false' || isKnownDatabase(task) || isTunnel(task)) return [];
  return neighboursOf(state, task).filter((one) => !one.spec.oneOff && writesData(one));
}

/**
 * The tasks whose data this task may change: itself, those of its stack, its dependencies and the databases on its networks. An empty
 * list means data outside the cluster; undefined means none.
 */
export function reachableData(state: ClusterState, task: TaskRecord): TaskRecord[] | undefined {
  const { stack, dependsOn = [], namespaces } = task.spec;
  const needed = [...dependsOn.map((one) => one.task), namespaces?.network];
  const isRelated = ({ spec }: TaskRecord): boolean =>
    !spec.oneOff && (needed.includes(spec.name) || (stack !== undefined && spec.stack === stack));
  const related = isTunnel(task) ? [] : [...state.tasks.values()].filter(isRelated);
  const found = [task, ...related, ...databasesOf(state, task)].filter(writesData);
  const holders = [...new Map(found.map((one) => [one.id, one])).values()];
  if (holders.length === 0 && !declaresExternalData(task)) return undefined;
  return holders.sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1));
}

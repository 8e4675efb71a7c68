import { isTunnel, othersOn, programName } from '#core/state/exposure.ts';
import type { ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { TaskRecord } from '#model/records.ts';
import { networkMode, networksOf } from '#model/task-network.ts';
import { NO_DATA_ROLLBACK_VERSION } from '../model.ts';
import { writesData } from './data-risk.ts';

// The data that a task may change, in its own mounts or over the network.

const DATABASES =
  /^(postg|pgvecto|timescale|mysql|mariadb|mssql|mongo|redis|valkey|influx|elastic|opensearch|clickhouse|couch|cassandra|minio)/;
const CACHES = /^(redis|valkey)/;
/** The name of a variable that gives a database's address. A stack's values are encrypted, so only names can be read. */
const DATABASE_ADDRESS =
  /(^|_)(db|database|datasource|pg|postgres|postgresql|postgresdb|mysql|mariadb|mongo|mongodb)_*(host|hostname|server|url|uri|dsn)$/i;
const WEB_PORTS = [80, 443];

export const isKnownDatabase = ({ spec }: TaskRecord): boolean => DATABASES.test(programName(spec.image));
const externalDataLabel = ({ spec }: TaskRecord): string | undefined =>
  spec.labels['task-org.external-data']?.toLowerCase();
const hasDatabaseAddress = ({ spec }: TaskRecord): boolean =>
  Object.keys(spec.env).some((name) => DATABASE_ADDRESS.test(name));
const mayUseOthersData = (task: TaskRecord): boolean =>
  externalDataLabel(task) !== 'false' && !isKnownDatabase(task) && !isTunnel(task);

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
  if (!mayUseOthersData(task)) return [];
  return neighboursOf(state, task).filter((one) => !one.spec.oneOff && writesData(one));
}

/** The task itself, those of its stack, its dependencies and the databases on its networks. */
function tasksInReach(state: ClusterState, task: TaskRecord): TaskRecord[] {
  const { stack, dependsOn = [], namespaces } = task.spec;
  const needed = [...dependsOn.map((one) => one.task), namespaces?.network];
  const isRelated = ({ spec }: TaskRecord): boolean =>
    !spec.oneOff && (needed.includes(spec.name) || (stack !== undefined && spec.stack === stack));
  const related = isTunnel(task) ? [] : [...state.tasks.values()].filter(isRelated);
  const found = [task, ...related, ...databasesOf(state, task)];
  return [...new Map(found.map((one) => [one.id, one])).values()];
}

function mayServeDatabase(task: TaskRecord): boolean {
  if (isKnownDatabase(task)) return !CACHES.test(programName(task.spec.image));
  return writesData(task) && !hasDatabaseAddress(task);
}

/** Whether a label says that the task changes data outside its stack, or it is given a database that no task in its reach can be. */
export function usesExternalData(state: ClusterState, task: TaskRecord): boolean {
  if (externalDataLabel(task) === 'true') return true;
  if (!logHasReached(state, NO_DATA_ROLLBACK_VERSION) || !mayUseOthersData(task)) return false;
  return hasDatabaseAddress(task) && !tasksInReach(state, task).some(mayServeDatabase);
}

/** The cluster knows nothing about the containers that stay under Docker, so any of them may be a database. */
const reachesDocker = (task: TaskRecord): boolean =>
  mayUseOthersData(task) && networksOf(task.spec).some(({ dockerOn }) => dockerOn !== undefined);

/** The tasks whose data this task may change. An empty list means data outside the cluster; undefined means none. */
export function reachableData(state: ClusterState, task: TaskRecord): TaskRecord[] | undefined {
  const holders = tasksInReach(state, task).filter(writesData);
  if (holders.length === 0 && !usesExternalData(state, task) && !reachesDocker(task)) return undefined;
  return holders.sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1));
}

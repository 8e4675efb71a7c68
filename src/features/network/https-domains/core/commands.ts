import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, portOwners } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import type { TaskId } from '#model/ids.ts';
import { Closed } from '#model/record-schemas.ts';
import { domainKey } from '#model/task-domains.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  DomainSettings,
  domainSettings,
  domainTasks,
  hasDomains,
  MAX_DOMAINS,
  PROXY_PORTS,
  PROXY_TASK,
  PublishedPage,
  pageDomain,
  publishedPage,
  SETTINGS_ID,
  settingsOf,
} from '../model.ts';
import { clearFailures } from './certificate-commands.ts';
import { hookInputs, unfitAsHook } from './hook.ts';

export const SettingsChange = Closed({
  set: DomainSettings,
  reset: Type.Array(Type.KeyOf(DomainSettings), {
    maxItems: 16,
    description: 'settings that return to their default',
  }),
});

export const configureDomains = defineCommand({
  name: 'domain.configure',
  schema: SettingsChange,
  apply: (change, { set, reset }) => {
    const after = { ...settingsOf(change.state), ...set };
    for (const key of reset) delete after[key];
    if (reset.includes('address')) delete after.holdAddress;
    if (after.hook !== settingsOf(change.state).hook) hookInputs.delete(change, SETTINGS_ID);
    domainSettings.put(change, SETTINGS_ID, after);
    clearFailures(change);
    addEvent(
      change,
      'domain.configured',
      'domains',
      `domain settings changed: ${[...Object.keys(set), ...reset].sort().join(', ')}`,
    );
    return OK;
  },
});

export const publishPage = defineCommand({
  name: 'domain.publish-page',
  schema: PublishedPage,
  apply: (change, page) => {
    const { state } = change;
    const { address, holdAddress } = settingsOf(state);
    if (page.atAddress && !(address && (holdAddress || page.domain || domainTasks.all(state).size > 0)))
      return refused('refused', 'the cluster has no address; give it one with task-org address set');
    const specs = Array.from(state.tasks.values(), ({ spec }) => spec).sort((a, b) => (a.name < b.name ? -1 : 1));
    const owner = specs.find(({ domains }) => domains?.some(({ name }) => name === page.domain));
    if (owner) return refused('refused', `domain ${page.domain} is taken by task ${owner.name}; choose another name`);
    const refusal = page.domain && checkProxyCanStart(state, specs);
    if (refusal) return refusal;
    publishedPage.put(change, SETTINGS_ID, page);
    return OK;
  },
});

export function indexDomains(change: Change): void {
  for (const id of change.tasks) {
    if (change.state.tasks.get(id)?.spec.domains === undefined) domainTasks.delete(change, id);
    else if (domainTasks.get(change.state, id) === undefined) domainTasks.put(change, id, true);
  }
}

const proxyPortOf = ({ ports }: TaskSpec): number | undefined =>
  ports.find(({ host, protocol }) => protocol === 'tcp' && PROXY_PORTS.includes(host))?.host;

/** Reads the tasks and not the index: a stack's deployment is checked against the tasks as they will be. */
export function checkTask(state: ClusterState, id: TaskId, spec: TaskSpec): Refusal | undefined {
  if (state.tasks.get(id)?.spec.managed && !spec.managed)
    return refused('refused', 'the cluster manages this task; change it with task-org domain configure');
  const { address, hook } = settingsOf(state);
  if (address !== undefined && spec.address === address && !spec.managed)
    return refused('refused', `address ${address} is that of the domains; choose another`);
  // A restore creates every task without replicas.
  const unfit = spec.name === hook && unfitAsHook(state, { ...spec, replicas: spec.replicas || 1 });
  if (unfit) return refused('refused', `task ${hook} is the hook of the domains, and ${unfit}`);
  const port = proxyPortOf(spec);
  const page = pageDomain(state);
  // A task at any path of the page's origin could read the sessions in the browser.
  if (spec.domains?.some(({ name }) => name === page))
    return refused('refused', `domain ${page} is that of the web page; choose another name`);
  if (page && port) return refused('refused', `port ${port} serves the web page; use a domain, or another port`);
  if (spec.domains === undefined && port === undefined) return undefined;
  // Sorted, so that every peer words a refusal alike.
  const others = [...state.tasks.values()]
    .flatMap((task) => (task.id === id ? [] : task.spec))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  if (port === undefined) return checkDomains(spec, others) ?? checkProxyCanStart(state, others);
  const owner = [spec, ...others].find(({ domains }) => domains);
  const problem = `port ${port} serves the domains of task ${owner?.name}; use a domain instead, or choose another port`;
  return owner && refused('refused', problem);
}

function checkDomains(spec: TaskSpec, others: readonly TaskSpec[]): Refusal | undefined {
  if (networkMode(spec) === 'none') return refused('refused', 'domains: a task in the network none cannot be reached');
  const own = spec.domains ?? [];
  const all = [spec, ...others].flatMap(({ name: task, domains = [] }) => domains.map((one) => ({ ...one, task })));
  if (all.length > MAX_DOMAINS) return refused('limit', `domains: a cluster has at most ${MAX_DOMAINS}`);
  for (const domain of own)
    for (const other of all.filter(({ name }) => name === domain.name)) {
      if (other.task !== spec.name && domainKey(other) === domainKey(domain))
        return refused(
          'refused',
          `domain ${domainKey(domain)} is taken by task ${other.task}; choose another name or path`,
        );
      if (other.issuer && domain.issuer && other.issuer !== domain.issuer)
        return refused(
          'refused',
          `domain ${domain.name} has the issuer ${other.issuer} in task ${other.task}; give it only one`,
        );
    }
  return undefined;
}

function checkProxyCanStart(state: ClusterState, others: readonly TaskSpec[]): Refusal | undefined {
  if (others.some(({ name, managed }) => name === PROXY_TASK && !managed))
    return refused('refused', `domains: their proxy needs the name ${PROXY_TASK}; rename or remove that task`);
  const [owner] = [
    ...others.flatMap((other) => (proxyPortOf(other) ? `task ${other.name}` : [])),
    ...(hasDomains(state) ? [] : PROXY_PORTS.flatMap((port) => portOwners(state, port))),
  ];
  return owner === undefined
    ? undefined
    : refused(
        'refused',
        `domains need ports 80 and 443, and ${owner} publishes one of them; give it a domain or another port`,
      );
}

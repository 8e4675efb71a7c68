import {
  type Call,
  type History,
  isSameProbe,
  type Observation,
  type Outcome,
  type Reach,
  type Sides,
  type Visit,
} from './history.ts';
import { hasBadImage, isLongRunning, type Place, type Service } from './project.ts';
import type { Step } from './steps.ts';

// Compares task-org with Docker after a step. Pure. Each legitimate difference is a function whose name begins with `may`.

/** `patienceMs`: for how long after a step the difference may last, since a cluster does some things in the background. */
export const RULES = {
  'lost-write': { area: 'data', patienceMs: 0 },
  'failed-write': { area: 'data', patienceMs: 60_000 },
  'deleted-data': { area: 'data', patienceMs: 0 },
  'open-port': { area: 'reach', patienceMs: 15_000 },
  'client-address': { area: 'reach', patienceMs: 15_000 },
  'closed-port': { area: 'reach', patienceMs: 90_000 },
  'exit-code': { area: 'behaviour', patienceMs: 0 },
  'not-running': { area: 'behaviour', patienceMs: 120_000 },
  running: { area: 'behaviour', patienceMs: 15_000 },
  version: { area: 'behaviour', patienceMs: 60_000 },
  'more-calls': { area: 'behaviour', patienceMs: 0 },
  'no-call': { area: 'behaviour', patienceMs: 60_000 },
  'two-workers': { area: 'behaviour', patienceMs: 0 },
  files: { area: 'files', patienceMs: 30_000 },
  'live-folder': { area: 'files', patienceMs: 30_000 },
} as const;

export type Rule = keyof typeof RULES;

export interface Finding {
  readonly rule: Rule;
  readonly message: string;
}

export const OUTSIDER = 'an outsider';
export const LAN = 'the LAN';
export const LOCAL_USER = 'a local user';
export const OTHER_SITE = 'the other site';

/** A command that would leave data behind or delete it may be refused, if that changes nothing. */
export const mayBeRefused = ({ kind }: Step): boolean =>
  ['rename-service', 'rename-volume', 'down-volumes'].includes(kind);

/** Docker exits with 0 once a container has started. Ours may report that it then failed. */
const mayReportFailure = ({ situation }: Outcome): boolean =>
  situation.project.services.some((one) => hasBadImage(one) || one.exitCode !== 0);

/** A running service fails over where Docker's is down, and a version that crashes may be rolled back. */
const mayRunAlone = ({ id, tag }: Service, { survivors }: History): boolean =>
  survivors.includes(id) || tag === 'crashing';

/** A service may wait for a machine that is away. And a stopped one has no machine, whose reboot would start it for `restart: always`. */
const mayBeDown = ({ id }: Service, { situation }: Outcome, { stopped }: History): boolean =>
  situation.awaits !== undefined || stopped.includes(id);

/** A version that never becomes healthy may be rolled back, and gets no clients. */
const mayBeWithheld = ({ tag }: Service): boolean => tag === 'unhealthy';

/** Docker also keeps the data of a container that it has replaced, but no longer mounts it. */
const mayOutliveContainer = (place: Place): boolean => ['anonymous', 'image', 'own'].includes(place);

function judgeExitCodes(outcome: Outcome, { survivors }: History): Finding[] {
  if (outcome.exitCodes === undefined) return [];
  const { docker, ours } = outcome.exitCodes;
  if ((docker === 0) === (ours === 0)) return [];
  if (docker === 0 && mayReportFailure(outcome)) return [];
  if (ours === 0 && outcome.step.kind === 'reload' && survivors.includes(outcome.step.service ?? '')) return [];
  return [{ rule: 'exit-code', message: `the command exited with ${ours}, and under Docker with ${docker}` }];
}

function judgeData(service: Service, ours: Visit, isUpInDocker: boolean, history: History): Finding[] {
  const findings: Finding[] = [];
  for (const place of service.places) {
    // Docker may have replaced a container that does not answer.
    if (place === 'own' && !isUpInDocker) continue;
    const where = `${service.id}'s ${place} data`;
    const inDocker = history.dockerVisits[service.id]?.records[place] ?? [];
    const inOurs = ours.records[place] ?? [];
    const writes = history.writes.filter((write) => write.place === place);
    const lost = writes.filter(
      ({ token, dockerToken = '' }) => inDocker.includes(dockerToken) && !inOurs.includes(token),
    );
    const back = writes.filter(
      ({ token, dockerToken }) => token === dockerToken && inOurs.includes(token) && !inDocker.includes(token),
    );
    const tokens = (some: typeof writes): string => some.map(({ token }) => token).join(' ');
    if (lost.length > 0) findings.push({ rule: 'lost-write', message: `${where} lacks the writes ${tokens(lost)}` });
    if (back.length > 0 && isUpInDocker && !mayOutliveContainer(place))
      findings.push({ rule: 'deleted-data', message: `${where} has ${tokens(back)}, which Docker's no longer has` });
    if (!ours.saved.includes(place)) findings.push({ rule: 'failed-write', message: `${where} takes no write` });
  }
  return findings;
}

function judgeService(service: Service, outcome: Outcome, seen: Sides<Observation>, history: History): Finding[] {
  const { id } = service;
  const docker = seen.docker.visits[id];
  const ours = seen.ours.visits[id];
  if (ours === undefined) {
    if (docker === undefined || mayBeDown(service, outcome, history)) return [];
    return [{ rule: 'not-running', message: `${id} answers only under Docker` }];
  }
  if (docker === undefined) {
    if (!mayRunAlone(service, history)) return [{ rule: 'running', message: `${id} runs, and under Docker does not` }];
    return judgeData(service, ours, false, history);
  }
  const isSameVersion = ours.version === docker.version;
  if (!isSameVersion && !mayBeWithheld(service))
    return [{ rule: 'version', message: `${id} runs version ${ours.version}, and under Docker ${docker.version}` }];
  const findings = judgeData(service, ours, isSameVersion, history);
  if (ours.files !== docker.files)
    findings.push({
      rule: history.undelivered.includes(id) ? 'live-folder' : 'files',
      message: `${id} sees ${ours.files}, and under Docker ${docker.files}`,
    });
  return findings;
}

function judgeFolder({ id }: Service, { docker, ours }: Sides<Observation>, { writes }: History): Finding[] {
  if (docker.folder === undefined || ours.folder === undefined) return [];
  const missing = writes.filter(
    ({ token, place, dockerToken = '' }) =>
      place === 'bind' && docker.folder?.[id]?.includes(dockerToken) && !ours.folder?.[id]?.includes(token),
  );
  if (missing.length === 0) return [];
  return [{ rule: 'live-folder', message: `the project's folder lacks ${missing.length} writes of ${id}` }];
}

const isOpen = ({ answers }: Reach): boolean => answers.some((answer) => answer !== 'closed');

function judgeReach(service: Service, ours: Reach, { dockerReach }: History): Finding[] {
  const docker = dockerReach.find((one) => isSameProbe(one, ours));
  if (docker === undefined) return [];
  const { client } = ours;
  const port = `the ${ours.port} port of ${service.id}`;
  if (!isOpen(docker))
    return isOpen(ours) ? [{ rule: 'open-port', message: `${client} reaches ${port}, and under Docker does not` }] : [];
  const isVisitor = client === OUTSIDER || client === LAN;
  if (isVisitor && ours.answers.includes('another address') && !docker.answers.includes('another address'))
    return [{ rule: 'client-address', message: `${client} appears at ${port} with another address` }];
  // Services find each other by name, so only the published ports are owed.
  const isOwed = ours.port === 'published' && (isVisitor || client === LOCAL_USER) && !mayBeWithheld(service);
  if (isOwed && ours.answers.includes('closed'))
    return [{ rule: 'closed-port', message: `${client} does not reach ${port}: ${ours.answers.join(', ')}` }];
  return [];
}

/** One late call of a replaced worker may have been under way already, so it takes two. */
function haveOverlapped(calls: readonly Call[]): boolean {
  const instances = [...new Set(calls.map(({ instance }) => instance))];
  return instances.some((newer, index) => {
    const since = calls.slice(calls.findIndex(({ instance }) => instance === newer));
    return instances.slice(0, index).some((older) => since.filter(({ instance }) => instance === older).length > 1);
  });
}

function judgeCalls({ id, role }: Service, seen: Sides<Observation>): Finding[] {
  const docker = seen.docker.calls.filter(({ service }) => service === id);
  const ours = seen.ours.calls.filter(({ service }) => service === id);
  if (role === 'one-shot' && ours.length > docker.length)
    return [{ rule: 'more-calls', message: `${id} has run ${ours.length} times, and under Docker ${docker.length}` }];
  if (ours.length === 0 && docker.length > 0)
    return [{ rule: 'no-call', message: `${id} has called only under Docker` }];
  if (role === 'worker' && haveOverlapped(ours))
    return [{ rule: 'two-workers', message: `two instances of ${id} have called at the same time` }];
  return [];
}

/** `history` has the step and Docker's observation, but not yet ours. */
export function judge(outcome: Outcome, seen: Sides<Observation>, history: History): Finding[] {
  const ofServices = outcome.situation.project.services.flatMap((service) => [
    ...(isLongRunning(service) ? judgeService(service, outcome, seen, history) : []),
    ...seen.ours.reach.filter((one) => one.service === service.id).flatMap((one) => judgeReach(service, one, history)),
    ...judgeCalls(service, seen),
    ...judgeFolder(service, seen, history),
  ]);
  return [...judgeExitCodes(outcome, history), ...ofServices];
}

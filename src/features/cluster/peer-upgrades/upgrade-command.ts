import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { SITES_VERSION } from '#model/task-sites.ts';
import { followMachines, printMachines } from '#terminal/machine-turns.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { showProgress } from '#terminal/progress.ts';
import { type Artifact, type OpenRelease, openRelease } from '#features/cluster/local-install/client.ts';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { apiSource, confirmClosings } from '#features/network/sites/client.ts';
import { FILE_TYPE, type InstallationList, SPACE_HINT, trialMs, type UpgradePlan, type UpgradeView } from './model.ts';

const PATH = '/v1/cluster/upgrade';
const POLL_MS = 500;
/** Added to the trial's timeout: the peer that this command asks is upgraded too, and may have to roll back. */
const SILENCE_MS = 120_000;

/** The files that the machines need; for one that is off, all that it may need. */
export function chooseArtifacts(release: OpenRelease, { items }: InstallationList): Artifact[] {
  const needed = new Set<Artifact>();
  for (const { name, arch, installation } of items) {
    const format = installation?.format;
    if (installation && !format) continue;
    const fitting = release.artifacts.filter(
      (one) => one.arch === (arch ?? one.arch) && one.format === (format ?? one.format),
    );
    if (fitting.length === 0 && format && installation.release !== release.id)
      throw new TaskOrgError('not_found', `${name} needs ${artifactName(release.version, arch ?? 'ARCH', format)}`, {
        hint: 'name a directory or URL that has it, and lists it in SHA256SUMS',
      });
    for (const artifact of fitting) needed.add(artifact);
  }
  if (needed.size > 0) return [...needed];
  throw new TaskOrgError('refused', `no machine can be upgraded with these files of ${release.id}`, {
    details: items.map(({ name, installation }) => ({ path: name, message: installation?.obstacle ?? 'has no file' })),
  });
}

async function upload(client: ApiClient, artifact: Artifact): Promise<void> {
  const progress = showProgress(false);
  async function* counted(): AsyncIterable<Uint8Array> {
    let total = 0;
    for await (const piece of artifact.read()) {
      progress.moved((total += piece.length));
      yield piece;
    }
  }
  progress.step(`uploading ${artifact.name}`);
  const sending = client.stream('PUT', `${PATH}/files/${artifact.sha256}`, { 'content-type': FILE_TYPE }, counted());
  (await sending.finally(progress.end)).resume();
}

/** An upgrade is not replaced while a machine may still roll back, and one that died in its trial cannot say otherwise. */
async function awaitSilentTrial(client: ApiClient): Promise<void> {
  for (const poll = new Poll(POLL_MS); ; await poll.pause()) {
    const view = await client.get<UpgradeView>(PATH).catch(ignoreNotFound);
    const silent = view?.items.find(({ state, presence }) => state === 'restarting' && presence === 'expected');
    if (!view || !silent) return;
    const limit = formatDuration(trialMs(view));
    if (poll.isNew(silent.name))
      note(`${silent.name} went silent while trying ${view.release}; waiting up to ${limit} for it`);
  }
}

async function start(client: ApiClient, source: string, timeoutMs: number, yes?: boolean): Promise<UpgradeView> {
  const release = await openRelease(source);
  await awaitSilentTrial(client);
  const machines = await client.get<InstallationList>('/v1/cluster/installations');
  const artifacts = chooseArtifacts(release, machines);
  const shortages = machines.items.flatMap(
    ({ installation: one }) => (one?.release !== release.id && one?.shortage) || [],
  );
  if (shortages.length > 0) throw new TaskOrgError('disk_full', shortages.join('; '), { hint: SPACE_HINT });
  if (release.records >= SITES_VERSION) await confirmClosings(apiSource(client), yes);
  for (const artifact of artifacts) await upload(client, artifact);
  const plan: UpgradePlan = {
    release: { id: release.id, version: release.version, records: release.records },
    files: artifacts.map(({ arch, format, sha256 }) => ({ arch, format, sha256 })),
    timeoutMs,
  };
  const before = await client.get<UpgradeView>(PATH).catch(ignoreNotFound);
  if (before?.state === 'running') printWarnings([`this replaces the unfinished upgrade to ${before.release}`]);
  return await client.json<UpgradeView>('POST', PATH, plan);
}

/** False once only machines that are off are left. */
function isMoving({ state, items }: UpgradeView): boolean {
  const restarting = items.filter((one) => one.state === 'restarting');
  const open = restarting.length > 0 ? restarting : items.filter((one) => ['waiting', 'preparing'].includes(one.state));
  return state === 'running' && (open.length === 0 || open.some(({ presence }) => presence !== 'offline'));
}

async function follow(client: ApiClient, first: UpgradeView): Promise<UpgradeView> {
  note(`upgrading to ${first.release}; this goes on without the command`);
  return await followMachines(first, {
    read: (signal) => client.get<UpgradeView>(PATH, signal),
    idOf: ({ id }) => id,
    replacedBy: ({ release }) => `an upgrade to ${release}`,
    isMoving,
    silenceMs: first.timeoutMs + SILENCE_MS,
  });
}

function detailOf({ state, detail, presence }: UpgradeView['items'][number], upgrade: UpgradeView): string {
  if (presence !== 'offline' || upgrade.state !== 'running') return detail;
  if (state === 'restarting') return 'it has not come back from its restart; to go on without it, upgrade again';
  return state === 'waiting' || state === 'preparing' ? 'it is off, and is upgraded when it returns' : detail;
}

export async function upgradeCommand(
  client: ApiClient,
  source: string | undefined,
  options: { readonly timeout: number; readonly format: string; readonly cancel?: boolean; readonly yes?: boolean },
): Promise<void> {
  const view =
    source === undefined
      ? await client.json<UpgradeView>(options.cancel ? 'DELETE' : 'GET', PATH)
      : await follow(client, await start(client, source, options.timeout * 1000, options.yes));
  const { release, state } = view;
  const items = view.items.map((one) => ({ ...one, detail: detailOf(one, view), release, upgrade: state }));
  printMachines(items, options.format);
  const names = (wanted: string): string[] => items.flatMap((one) => (one.state === wanted ? one.name : []));
  note(`the upgrade to ${release} is ${state}`);
  if (names('skipped').length > 0) printWarnings([`not upgraded: ${names('skipped').join(', ')}`]);
  const isStuck = items.some((one) => one.state === 'restarting' && one.presence === 'offline');
  const isIncomplete = state === 'cancelled' || items.some((one) => one.state !== 'upgraded');
  if (state === 'stopped' || isStuck || (isIncomplete && source !== undefined)) process.exitCode = 1;
}

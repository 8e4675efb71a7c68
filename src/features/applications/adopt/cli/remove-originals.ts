import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { ignoreEngineError } from '#adapters/docker/engine-api.ts';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { confirm } from '#terminal/confirm.ts';
import { print, printWarnings } from '#terminal/output.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import { giveBack, mountedHere, removeOriginal } from '#features/data/live-folders/client.ts';
import { COMPOSE, engine } from '../docker/containers.ts';
import { givenNameOf, isRunning, listContainers, nameOf } from '../docker/inventory.ts';
import { realPathOf } from '../plan/find-mounts.ts';
import { findProject } from '../plan/find-project.ts';
import { readHostScripts } from '../plan/host-scripts.ts';
import { reasonToKeep } from '../plan/originals.ts';
import { listSharedFolders } from '../plan/shared-folders.ts';
import { adviseScripts } from '../plan/script-advice.ts';
import type { OriginalsList } from '../schemas.ts';
import type { AdoptFlags } from './adopt-flags.ts';
import { requireLocalPeer, say, withJournal } from './local-move.ts';
import { findOwnFiles, keepOwnFiles } from '../docker/container-files.ts';
import { findOtherUsers, findOwnUses, listOriginals } from '../plan/other-users.ts';

// `adopt --remove-originals`: deletes what Docker has left of an adopted project, if the cluster has all of it.

export async function removeOriginals(client: ApiClient, wanted: string | undefined, flags: AdoptFlags): Promise<void> {
  const { fetchAdoption, loadProject, stackRoute } = await loadProjectTools();
  const peer = await requireLocalPeer(client, 'adopt');
  const all = await listContainers();
  const found = await findProject(all, wanted, flags).catch(async (error: unknown) => {
    // After `docker compose down`, only the cluster knows where the project's files are.
    const { source = '' } =
      (hasCode(error, 'not_found') && (await client.get<StackDetail>(stackRoute(wanted ?? '')).catch(() => {}))) || {};
    if (!source.startsWith('/')) throw error;
    return await findProject(all, wanted, { ...flags, file: source.split(',') });
  });
  const { name } = found;
  await withJournal(client, peer, name, async (_, interrupted) => {
    const adoption = await fetchAdoption(client, name);
    const stack = await client.get<StackDetail>(`/v1/stacks/${name}`).catch(ignoreNotFound);
    const isAdopted = adoption?.phase === 'adopted' && adoption.node === peer.id;
    const shared = (await listSharedFolders(client)).filter(({ users }) => users.includes(name));
    const stacks = [name, ...shared.map((folder) => folder.name)];
    const live = (await mountedHere(client)).filter((folder) => stacks.includes(folder.stack ?? ''));
    const hidden = live.flatMap(({ directory, hasOriginal }) => (hasOriginal ? directory : []));
    if ((!isAdopted && hidden.length === 0) || stack === undefined)
      throw new TaskOrgError('refused', `the cluster has no stack ${name} that was adopted from this machine`, {
        hint: 'task-org compose ls',
      });
    const tasks = [...stack.tasks];
    for (const folder of shared) tasks.push(...(await client.get<StackDetail>(stackRoute(folder.name))).tasks);
    const unsaved = tasks.filter(({ data }) => data !== null && data.recoveryPointAt === null);
    // An owner who keeps the backups only off-site may need this space long before the first off-site run has ended.
    const isOffsite = async (task: string): Promise<boolean> =>
      (await client.get<{ spec: Pick<TaskSpec, 'backup'> }>(`/v1/tasks/${task}`)).spec.backup?.history === 'offsite';
    const kinds = await Promise.all(unsaved.map(({ name: task }) => isOffsite(task)));
    const unprotected = unsaved.find((_, i) => !kinds[i]);
    if (unprotected !== undefined)
      throw new TaskOrgError('refused', `${unprotected.name} has no backup yet`, {
        hint: `task-org backup now ${unprotected.name}; if it is stopped, wait for its backup or start it once`,
      });
    const held = tasks.find(({ data }) => data?.held !== undefined);
    if (held !== undefined)
      throw new TaskOrgError('refused', `${held.name} may have lost data in the cluster, since a backup is held`, {
        hint: `task-org backup ls ${held.name}`,
      });
    const project = loadProject({ ...found.options, profiles: ['*'] });
    const own = (isAdopted ? all : []).filter(({ Id }) =>
      found.containers.some(
        ({ service, container }) => container.Id === Id && stack.tasks.some((task) => task.service === service),
      ),
    );
    const running = own.find(isRunning);
    if (running !== undefined)
      throw new TaskOrgError('refused', `Docker runs ${nameOf(running)} again, and may have newer data`, {
        hint: 'find out which side has the data that you want',
      });
    const others = all.filter((info) => !own.includes(info));
    const mayDelete = async (original: OriginalsList['items'][number]): Promise<boolean> => {
      if (live.some(({ directory }) => directory === original.path) || !existsSync(original.path)) return false;
      const strangers = (await listContainers()).filter(({ Id }) => !own.some((info) => info.Id === Id));
      const users = await findOtherUsers(client, project, strangers);
      const reason = await reasonToKeep(original, users, await findOwnUses(project));
      if (reason !== undefined) printWarnings([`${original.dockerVolume ?? original.path} stays: ${reason}`]);
      return reason === undefined;
    };
    const data = [];
    for (const original of await listOriginals(client))
      if (original.stack === name && (await mayDelete(original))) data.push(original);
    // A prune would delete the cluster's files through a shared volume that no container refers to.
    const remaining = await findOtherUsers(client, project, others);
    const spare = shared.flatMap(({ name: folder, dockerVolume, users }) => {
      const { directory } = live.find((one) => one.stack === folder) ?? {};
      if (dockerVolume === undefined || directory === undefined) return [];
      const isUsed = remaining.some(
        (one) =>
          (one.volume === dockerVolume || isWithin(one.realPath, directory)) &&
          !(one.directory !== undefined && users.includes(one.project ?? '')),
      );
      return isUsed ? [] : { dockerVolume, directory };
    });
    const items = [
      ...spare.map(({ dockerVolume }) => ({ kind: 'volume', name: dockerVolume })),
      ...own.map((info) => ({ kind: 'container', name: nameOf(info) })),
      ...hidden.map((directory) => ({ kind: 'folder', name: directory })),
      ...data.map(({ path, dockerVolume }) => ({
        kind: dockerVolume ? 'volume' : 'folder',
        name: dockerVolume ?? path,
      })),
    ];
    for (const { kind, name: item } of items)
      print(flags.format === 'json' ? JSON.stringify({ kind, name: item }) : escapeLine(`${kind} ${item}`));
    for (const info of own)
      for (const { path } of await findOwnFiles(info.Id))
        printWarnings([
          `the files that ${nameOf(info)} itself has at ${path} are first copied into ${project.directory}`,
        ]);
    const containers = own.map((info) => ({ name: givenNameOf(info), service: '', task: '', keepsName: true }));
    const subject = { name, directory: project.directory, program: '', containers, data: [] };
    for (const { file, line, text } of adviseScripts(readHostScripts(), subject))
      printWarnings([`${file}:${line} still uses Docker for ${name}, and will fail or start it without data: ${text}`]);
    for (const { name: task, slots } of tasks) {
      const { inSync = [], copies = 0 } = slots[0]?.replication ?? {};
      if (inSync.length >= copies && !unsaved.some((one) => one.name === task)) continue;
      const backup = unsaved.some((one) => one.name === task) ? ', and no backup yet' : '';
      printWarnings([`${task} has ${inSync.length} of ${copies} copies in sync${backup}`]);
    }
    if (flags.dryRun || items.length === 0) return;
    await confirm(`Delete these? The cluster then has the only data of ${name}.`, flags.yes);
    interrupted.throwIfAborted();
    for (const info of own) await keepOwnFiles(info, project.directory, say);
    for (const { Id } of own) await engine().getContainer(Id).remove();
    for (const directory of hidden) await removeOriginal(client, directory);
    for (const { dockerVolume, directory } of spare) {
      await giveBack(client, directory);
      await engine().getVolume(dockerVolume).remove();
    }
    let isAllDeleted = true;
    for (const original of data) {
      const { path, dockerVolume } = original;
      // A job may have written there, or a container may have started, while the question was open.
      if (!(await mayDelete(original))) isAllDeleted = false;
      else if (dockerVolume) await engine().getVolume(dockerVolume).remove();
      else await rm(await realPathOf(path), { recursive: true });
    }
    // The engine refuses to remove a network that is in use.
    const filters = JSON.stringify({ label: [`${COMPOSE}project=${name}`] });
    for (const { Id, Name } of await engine().listNetworks({ filters }))
      if (!others.some((info) => Name in (info.NetworkSettings?.Networks ?? {})))
        await engine().getNetwork(Id).remove().catch(ignoreEngineError);
    say(isAllDeleted ? 'these are deleted' : 'the others are deleted');
    if (!isAllDeleted) process.exitCode = 1;
  });
}

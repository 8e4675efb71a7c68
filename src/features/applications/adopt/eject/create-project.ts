import { mkdir } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import type Docker from 'dockerode';
import { isBranch, LABEL } from '#adapters/docker/container-spec.ts';
import { TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import type { Project } from '#features/applications/compose/client.ts';
import { expectUnused } from '#features/data/project-volumes/client.ts';
import { keepOwnFiles } from '../docker/container-files.ts';
import { engine, isOurs } from '../docker/containers.ts';
import { isAnonymous } from '../docker/inspection.ts';
import { givenNameOf, isRunning, isServiceOf, listContainers, nameOf, projectOf } from '../docker/inventory.ts';
import type { SettleContext } from '../moves/context.ts';
import { arrange, type Place, placeOfPath, placeOfVolume, timestampForNames } from './destinations.ts';
import { containersOf, releaseNames, runCompose } from './docker-project.ts';
import type { EjectPlan } from './plan.ts';
import type { EjectMove } from './schemas.ts';

// Has Compose create the containers while the cluster still runs the stack. Docker never starts such a container by itself.

/** Finds the project's earlier containers, containers that have their names, and a cluster's leftovers. Throws if any is running. */
export async function findOldContainers({ name, services }: Project, self: string): Promise<Docker.ContainerInfo[]> {
  const names = [...services].map(([service, { container_name }]) => container_name ?? `${name}-${service}-1`);
  const own = await containersOf(name, [...services.keys()]);
  // Compose would also start branch containers and those of an earlier peer, and no peer removes them with the stack.
  const isLeftover = (one: Docker.ContainerInfo): boolean =>
    isBranch(one) || (one.Labels[LABEL.node] !== self && !isRunning(one));
  const isInTheWay = (one: Docker.ContainerInfo): boolean =>
    isOurs(one)
      ? projectOf(one) === name && isLeftover(one)
      : !isServiceOf(name, one) && names.includes(givenNameOf(one));
  const old = [...own, ...(await listContainers()).filter(isInTheWay)];
  const running = old.filter(isRunning).map(nameOf);
  if (running.length > 0)
    throw new TaskOrgError(
      'refused',
      `Docker runs ${running.join(', ')} already, and may have data that the cluster lacks`,
      {
        hint: `to replace that by the cluster's data, first run docker stop ${running.map(quoteWord).join(' ')}`,
      },
    );
  return old;
}

/** Creates Docker's containers and volumes, and writes all destinations to the journal. `envFiles` may be relative paths. */
export async function createProject(
  { journal, say }: SettleContext,
  project: Project,
  plan: EjectPlan & { readonly self: string },
  begun: EjectMove,
  envFiles: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  const timestamp = timestampForNames();
  const kept = [
    ...project.files,
    join(project.directory, '.env'),
    ...envFiles.map((file) => resolve(file)),
    ...plan.hostPaths,
  ];
  const places: Place[] = [];
  const record = async (place: (copy: EjectPlan['copies'][number]) => Promise<Place | undefined>): Promise<void> => {
    for (const copy of plan.copies) places.push(...[await place(copy)].filter((one) => one !== undefined));
    await journal.write({ ...begun, copies: await arrange(places, kept, timestamp) });
    await expectUnused(
      places.flatMap(({ to, destination }) => (to.kind === 'path' && to.onlyMissing ? [] : destination)),
      0,
    );
  };
  await record(placeOfPath);
  // Docker may refuse a bind whose source is missing.
  for (const { destination } of places.filter(({ isNew }) => isNew)) await mkdir(destination, { recursive: true });
  for (const old of await findOldContainers(project, plan.self)) {
    const name = givenNameOf(old);
    const container = engine().getContainer(old.Id);
    if (isServiceOf(project.name, old) || isOurs(old)) {
      await keepOwnFiles(old, project.directory, say);
      await container.remove();
      for (const { Name = '', Destination } of old.Mounts)
        if (isAnonymous(Name)) say(`the older files of ${Destination} in ${name} stay in the volume ${Name}`);
    } else {
      await container.update({ RestartPolicy: { Name: 'no' } });
      await container.rename({ name: `${name}-before-eject-${timestamp}` });
      say(`the stopped container ${name} is now called ${name}-before-eject-${timestamp}`);
    }
  }
  const known = new Set((await engine().listVolumes()).Volumes?.map(({ Name }) => Name));
  for (const { external, name = '' } of Object.values(project.model.volumes ?? {}))
    if (external && !known.has(name)) await engine().createVolume({ Name: name });
  await releaseNames(project.name);
  say("creating Docker's containers");
  await runCompose(begun.compose, ['create', '--no-build', '--pull', 'missing'], signal);
  const containers = await containersOf(project.name, begun.services);
  await record((copy) => placeOfVolume(copy, containers, known));
}

import type Docker from 'dockerode';
import { sameValue } from '#core/state/stable.ts';
import { TaskOrgError } from '#model/errors.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { bindingAt } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { containerEnv } from '#model/task-hooks.ts';
import { portBindings, variablesOf, wordsOf } from './inspection.ts';
import type { ServiceContainer } from './inventory.ts';

/** Throws if a service would start otherwise than its container did, for example on another database or without its key. */
export function expectNoDrift(specs: readonly TaskSpec[], containers: readonly ServiceContainer[]): void {
  const lines = containers.flatMap(({ service, container, image }) => {
    const spec = specs.find((one) => one.service === service);
    return spec === undefined ? [] : driftOf(spec, container, image).map((text) => `${service}: ${text}`);
  });
  if (lines.length === 0) return;
  const message = ["nothing was changed: the project's files differ from its containers", ...new Set(lines)].join('\n');
  throw new TaskOrgError('refused', message, {
    hint: 'correct the files, or put the missing variables in .env; if the files are right, first apply them with docker compose up -d',
  });
}

/**
 * How a service, as its Compose files describe it now, differs from its container. `image` is the one that the container runs.
 * Variables and commands may hold secrets, so their values are never given. Pure.
 */
export function driftOf(
  spec: TaskSpec,
  container: Docker.ContainerInspectInfo,
  image: Docker.ImageInspectInfo,
): string[] {
  const { Config: config } = container;
  // Compose 1 named the images that it built PROJECT_SERVICE.
  const ranImage = config.Image.replace(`${spec.stack}_${spec.service}`, `${spec.stack}-${spec.service}`);
  const isSameImage = [config.Image, ranImage].map(normalizeImage).includes(normalizeImage(spec.image));
  // A service that sets an entrypoint also discards the image's command.
  const hasEntrypoint = wordsOf(spec.command).length > 0;
  const entrypoint = wordsOf(spec.command.length > 0 ? spec.command : image.Config?.Entrypoint);
  const command = wordsOf(spec.args.length > 0 || hasEntrypoint ? spec.args : image.Config?.Cmd);
  const user = spec.user || image.Config?.User || '';
  return [
    !isSameImage && `the files name the image ${spec.image}, but the container was created from ${config.Image}`,
    ...environmentDrift(spec, container, image),
    !sameValue(entrypoint, wordsOf(config.Entrypoint)) && 'the files give another entrypoint than the container has',
    !sameValue(command, wordsOf(config.Cmd)) && 'the files give another command than the container has',
    user !== config.User && `the files run it as ${user || 'root'}, but the container runs as ${config.User || 'root'}`,
    ...portDrift(spec, container),
  ].filter((sentence) => sentence !== false);
}

const listing = (start: string, names: readonly string[], end: string): string[] =>
  names.length === 0 ? [] : [`${start} ${names.join(', ')}${end}`];

function environmentDrift(spec: TaskSpec, container: Docker.ContainerInspectInfo, image: Docker.ImageInspectInfo) {
  const actual = variablesOf(container.Config.Env);
  const env = containerEnv(spec.env);
  const wanted = new Map([...variablesOf(image.Config?.Env), ...Object.entries(env)]);
  const added = Object.keys(env).filter((name) => !actual.has(name));
  const missing = [...actual.keys()].filter((name) => !wanted.has(name));
  const changed = [...actual].flatMap(([name, value]) => ((wanted.get(name) ?? value) === value ? [] : name));
  const emptied = changed.filter((name) => wanted.get(name) === '');
  const others = changed.filter((name) => !emptied.includes(name));
  return [
    ...listing('the files set', added, ', which the container does not have'),
    ...listing('the files do not set', missing, ', which the container has'),
    ...listing('the files leave', emptied, ' empty, unlike the container'),
    ...listing('the files give another value for', others, ' than the container has'),
  ];
}

function portDrift(spec: TaskSpec, container: Docker.ContainerInspectInfo): string[] {
  if (/^(host|none)$/.test(container.HostConfig.NetworkMode ?? '') && spec.ports.length === 0) return [];
  // Docker publishes no ports on internal or LAN networks either.
  if (spec.networks?.every(({ internal, lan }) => internal || lan)) return [];
  const text = (address: string | undefined, host: number, target: string): string =>
    `${address && bindingAt(address).hostIp ? `${address}:` : ''}${host ? `${host}->` : ''}${target}`;
  const wanted = new Set(
    spec.ports.map((port) => text(port.inherited ? '' : port.hostIp, port.host, `${port.container}/${port.protocol}`)),
  );
  const actual = new Set(
    portBindings(container.HostConfig.PortBindings).flatMap(({ address, host, target }) => {
      // A range stands for whichever of its ports the task has.
      const [first = 0, last = first] = host.split('-').map(Number);
      const inRange = spec.ports.filter((port) => port.host >= first && port.host <= last);
      const matching = inRange.map((port) => text(address, port.host, target)).filter((one) => wanted.has(one));
      return matching.length > 0 ? matching : text(address, first, target);
    }),
  );
  const only = (ours: Set<string>, theirs: Set<string>): string[] => [...ours].filter((port) => !theirs.has(port));
  return [
    ...listing('the files publish', only(wanted, actual), ', which the container does not'),
    ...listing('the files do not publish', only(actual, wanted), ', which the container does'),
  ];
}

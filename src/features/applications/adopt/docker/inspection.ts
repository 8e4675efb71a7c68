import type Docker from 'dockerode';

// Readers for fields of the engine's inspections, in which an empty list or map may be null. Pure.

/** An entry without `=` unsets its variable. */
export const variablesOf = (env: readonly string[] | null | undefined): Map<string, string> =>
  new Map(
    (env ?? []).flatMap((entry): [string, string][] => {
      const at = entry.indexOf('=');
      return at < 0 ? [] : [[entry.slice(0, at), entry.slice(at + 1)]];
    }),
  );

/** Normalizes an entrypoint or a command to a list. A single empty word means an empty list. */
export function wordsOf(value: string | readonly string[] | null | undefined): string[] {
  const words = [value ?? []].flat();
  return words.length === 1 && words[0] === '' ? [] : words;
}

/** `address` is empty for the default, and `host` for a random port. `target` is like `80/tcp`. */
export const portBindings = (ports: Docker.PortMap | null | undefined) =>
  Object.entries(ports ?? {}).flatMap(([target, bindings]) =>
    (bindings ?? []).map(({ HostIp = '', HostPort = '' }) => ({
      address: HostIp,
      host: HostPort === '0' ? '' : HostPort,
      target,
    })),
  );

/** The addresses at which the engine has published the ports that name none. Empty unless the container runs and has such a port. */
export function defaultBindings({ HostConfig, NetworkSettings }: Docker.ContainerInspectInfo): string[] {
  const asked = portBindings(HostConfig.PortBindings);
  const isNamed = (port: (typeof asked)[number]): boolean =>
    asked.some(
      ({ address, host, target }) =>
        address === port.address && target === port.target && [port.host, ''].includes(host),
    );
  const addresses = portBindings(NetworkSettings?.Ports).flatMap((port) => (isNamed(port) ? [] : port.address || []));
  return [...new Set(addresses)].sort().slice(0, 2);
}

export const isAnonymous = (volume: string | undefined): boolean => /^[0-9a-f]{64}$/.test(volume ?? '');

import { shellWords } from '#model/shell-words.ts';
import { ValueError } from './interpolate.ts';
import { type Cursor, expected, isMap, list, mapOf, oneOrList, type Reader, text } from './readers.ts';

const MAX_RANGE = 20_000;

/** `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, one result for each port of a range. */
export function expandPorts(short: string): Record<string, unknown>[] {
  const match = /^(?:(?:(.*):)?(\d+(?:-\d+)?)?:)?(\d+(?:-\d+)?)(?:\/(tcp|udp|sctp))?$/i.exec(short.slice(0, 100));
  if (match === null) return expected('a port such as 80, 8080:80 or 127.0.0.1:53:53/udp', short);
  const [, address, published, targets = '', protocol = 'tcp'] = match;
  const [first = 0, last = first] = targets.split('-').map(Number);
  const [host = 0, lastHost = host] = published?.split('-').map(Number) ?? [];
  if (first < 1 || last < first || lastHost < host || Math.max(last, lastHost) > 65535 || last - first > MAX_RANGE)
    expected(`ports from 1 to 65535, in rising ranges of at most ${MAX_RANGE}`, short);
  if (published !== undefined && last > first && lastHost - host !== last - first)
    expected('ranges of equal length', short);
  return Array.from({ length: last - first + 1 }, (_, i) => ({
    host_ip: address?.replace(/^\[(.*)\]$/, '$1') || undefined,
    target: String(first + i),
    published: published === undefined || last === first ? published : String(host + i),
    protocol: protocol.toLowerCase(),
  }));
}

const PROPAGATION = /^r?(private|shared|slave)$/;
const MOUNT_OPTION = /^(ro|rw|z|Z|nocopy|cached|delegated|consistent)$/;

/** `[SOURCE:]TARGET[:OPTIONS]`. An unknown option is a warning in a file, and an error on the command line, which has no `at`. */
export function expandMount(short: string, at?: Cursor): Record<string, unknown> {
  const parts = short.split(':');
  if (parts.length > 3 || parts.includes('')) expected('[SOURCE:]TARGET[:OPTIONS]', short);
  const [source = '', target, mode = 'rw'] = parts;
  if (target === undefined) return { type: 'volume', target: source, volume: {} };
  const options = mode.split(',');
  const unknown = options.find((option) => !MOUNT_OPTION.test(option) && !PROPAGATION.test(option));
  if (unknown !== undefined && at === undefined) expected('a mount option such as ro', unknown);
  if (unknown !== undefined)
    at?.diagnostics.warn(
      at.locate(at.path),
      `'${unknown}' is not a mount option, and has no effect under Docker either`,
    );
  const mount = { source, target, read_only: options.includes('ro') || undefined };
  if (!/^[./~]/.test(source))
    return { type: 'volume', ...mount, volume: { nocopy: options.includes('nocopy') || undefined } };
  const selinux = options.find((option) => /^z$/i.test(option));
  return { type: 'bind', ...mount, bind: { selinux, propagation: options.find((option) => PROPAGATION.test(option)) } };
}

export function expandDevice(short: string): Record<string, unknown> {
  const [source, target = source, permissions = 'rwm'] = short.split(':');
  return { source, target, permissions };
}

/** `NAME=VALUE`, or `NAME` for null. */
export function splitAssignment(item: string): [string, string | null] {
  const at = item.indexOf('=');
  return at < 0 ? [item, null] : [item.slice(0, at), item.slice(at + 1)];
}

export const command: Reader<string[] | null> = (value, at) => {
  if (value === null) return null;
  if (Array.isArray(value)) return list(text)(value, at);
  const line = text(value, at);
  // Docker ends the command at the first shell operator outside quotes.
  const operator = line
    .replace(/\\.|'[^']*'|"(?:[^"\\]|\\.)*"/gs, (part) => '_'.repeat(part.length))
    .search(/[;&|<>]|(?<=\s)\d>/);
  if (operator >= 0)
    at.diagnostics.warn(
      at.locate(at.path),
      "no shell runs this line, so it ends at the first operator; wrap it in sh -c '...'",
    );
  const split = shellWords(operator < 0 ? line : line.slice(0, operator));
  if (!split.ok) throw new ValueError(split.error);
  return split.words;
};

/** A list of `HOST=ADDRESS`. */
export const extraHosts: Reader<string[]> = (value, at) => {
  const entries = isMap(value)
    ? Object.entries(mapOf(oneOrList(text))(value, at)).map(([host, addresses]) => `${host}=${addresses.join()}`)
    : list(text)(value, at);
  return entries.flatMap((entry) => {
    const [, host, addresses = ''] = /^([^=:]+)[=:](.+)$/.exec(entry) ?? expected('HOST=ADDRESS', entry);
    return addresses.split(',').map((address) => `${host}=${address.replace(/^\[(.*)\]$/, '$1')}`);
  });
};

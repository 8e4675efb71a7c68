import { IsIPv4, IsIPv6 } from 'typebox/format';
import type { FieldIssue } from './errors.ts';
import { joinPath } from './schema-check.ts';
import type { TaskDocument } from './task-document-schema.ts';
import { MAX_PORTS, type TaskSpec } from './task-spec.ts';

// `ports` of a task document, in Docker's syntax: [[ADDRESS:][HOST]:]CONTAINER[/PROTOCOL]. Ports may be ranges.

type Port = TaskSpec['ports'][number];

const TOO_MANY = `expected at most ${MAX_PORTS} ports, counting each port of a range`;
const RANGE = String.raw`\d{1,5}(?:-\d{1,5})?`;
const MAPPING = new RegExp(String.raw`^(?:(?:(\[[^\]]+\]|[^:]*):)?(${RANGE})?:)?(${RANGE})(?:/(tcp|udp))?$`, 'i');

/** Expands ranges to single ports. Problems are appended to `issues`. */
export function readPorts(entries: TaskDocument['ports'], runtime: TaskSpec['runtime'], issues: FieldIssue[]): Port[] {
  const ports: Port[] = [];
  for (const [i, entry] of (entries ?? []).entries()) {
    if (entry === null) continue;
    const path = joinPath('ports', i);
    const parsed = typeof entry === 'object' ? [readLongForm(entry)] : parseMapping(String(entry).trim());
    if (typeof parsed === 'string') {
      issues.push({ path, message: parsed });
      continue;
    }
    const message =
      ports.length + parsed.length > MAX_PORTS
        ? TOO_MANY
        : parsed.map((port) => addressProblem(port, runtime) ?? conflict(port, ports)).find(Boolean);
    if (message === undefined) ports.push(...parsed);
    else issues.push({ path, message });
  }
  return ports;
}

function readLongForm(entry: Extract<NonNullable<TaskDocument['ports']>[number], object>): Port {
  const { mode, everyMachine, inherited, explicit, limited, ...port } = entry;
  return {
    host: 0,
    protocol: 'tcp',
    ...port,
    ...(mode === 'ingress' && { mode }),
    ...(everyMachine && { everyMachine }),
    ...(inherited && { inherited }),
    ...(explicit && { explicit }),
    ...(limited && { limited }),
  };
}

function parseMapping(text: string): Port[] | string {
  const match = MAPPING.exec(text);
  if (!match)
    return `expected a port such as 80, 8080:80, 127.0.0.1:8080:80 or 7000-7005:7000-7005/udp, found '${text}'`;
  const [, address, hostText = '0', containerText = '', protocol] = match;
  const [host = 0, hostEnd = host] = hostText.split('-').map(Number);
  const [container = 0, containerEnd = container] = containerText.split('-').map(Number);
  if (hostEnd < host || containerEnd < container) return `expected a range from low to high, found '${text}'`;
  if (container < 1 || containerEnd > 65535 || hostEnd > 65535 || (host === 0 && hostEnd > 0))
    return `expected ports from 1 to 65535, found '${text}'`;
  if (host !== 0 && hostEnd - host !== containerEnd - container)
    return `expected ranges of equal length, found '${text}'; leave out the host port to get a free one`;
  if (containerEnd - container >= MAX_PORTS) return TOO_MANY;
  return Array.from({ length: containerEnd - container + 1 }, (_, i) => ({
    container: container + i,
    host: host === 0 ? 0 : host + i,
    protocol: protocol?.toLowerCase() === 'udp' ? 'udp' : 'tcp',
    ...(address ? { hostIp: address.replace(/^\[(.*)\]$/, '$1') } : {}),
  }));
}

function addressProblem({ hostIp, family }: Port, runtime: TaskSpec['runtime']): string | undefined {
  if (family !== undefined && (hostIp !== undefined || runtime === 'process'))
    return 'family needs a container, and a port without hostIp; leave it out';
  if (hostIp === undefined) return undefined;
  if (!IsIPv4(hostIp) && !IsIPv6(hostIp)) return `expected an IP address such as 127.0.0.1 or [::1], found '${hostIp}'`;
  return runtime === 'process'
    ? `a process binds its own address: configure ${hostIp} in the program, and give only the port here`
    : undefined;
}

function conflict(port: Port, earlier: readonly Port[]): string | undefined {
  const overlaps = (other: Port): boolean =>
    other.protocol === port.protocol &&
    other.host === port.host &&
    (port.host !== 0 || other.container === port.container) &&
    (other.hostIp === undefined || port.hostIp === undefined || other.hostIp === port.hostIp);
  if (!earlier.some(overlaps)) return undefined;
  return `${port.host === 0 ? `port ${port.container}` : `host port ${port.host}`}/${port.protocol} is given twice`;
}

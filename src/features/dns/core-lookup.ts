import { isInDomain, type Zone, type ZoneRecord } from './model.ts';

type Table = ReadonlyMap<string, readonly ZoneRecord[]>;

/** `foreign`: not a name of this cluster. `missing`: NXDOMAIN. */
export type LookupResult = readonly ZoneRecord[] | 'missing' | 'foreign';

/** A zone, indexed by name. */
export class ZoneIndex {
  readonly #domain: string;
  readonly #machines: Table;
  readonly #external: readonly Table[];
  readonly #clients: ReadonlyMap<string, readonly Table[]>;

  constructor(zone: Zone) {
    const networks = new Map(zone.networks.map(([name, records]) => [name, toTable(records)]));
    this.#domain = zone.domain;
    this.#machines = toTable(zone.machines);
    this.#external = [toTable(zone.external)];
    this.#clients = new Map(zone.clients.map(([ip, names]) => [ip, names.flatMap((name) => networks.get(name) ?? [])]));
  }

  hasClient(address: string): boolean {
    return this.#clients.has(address);
  }

  /** `name`: in lower case, without a final dot. `container`: the client's address, if it is one. */
  lookup(name: string, container?: string): LookupResult {
    const tasks = container === undefined ? this.#external : (this.#clients.get(container) ?? []);
    if (name === this.#domain) return [];
    if (isInDomain(name, this.#domain)) {
      const relative = name.slice(0, -this.#domain.length - 1);
      const tables = [this.#machines, ...tasks];
      return find(tables, relative) ?? (tables.some((table) => table.has(relative)) ? [] : 'missing');
    }
    if (name.endsWith('.arpa')) return find([this.#machines, ...tasks], name) ?? 'foreign';
    if (container === undefined) return 'foreign';
    const found = find([...tasks, this.#machines], name);
    if (found) return found;
    // The short name of an unreachable task must not resolve to some host of the LAN instead.
    return !name.includes('.') && find(this.#external, name) ? 'missing' : 'foreign';
  }
}

function find(tables: readonly Table[], name: string): readonly ZoneRecord[] | undefined {
  return tables.find((table) => table.get(name)?.length)?.get(name);
}

/** The ancestors of a name get an empty entry: NXDOMAIN for them would deny all names below (RFC 8020). */
function toTable(records: readonly ZoneRecord[]): Table {
  const table = Map.groupBy(records, (record) => record.name);
  for (const { name, type } of records) {
    if (type === 'PTR') continue;
    for (let dot = name.indexOf('.'); dot >= 0; dot = name.indexOf('.', dot + 1))
      if (!table.has(name.slice(dot + 1))) table.set(name.slice(dot + 1), []);
  }
  return table;
}

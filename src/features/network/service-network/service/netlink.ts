import { readSync, writeSync } from 'node:fs';
import { createRequire } from 'node:module';
import { endianness } from 'node:os';

// Two questions to nftables over netlink (linux/netfilter/nf_tables.h). Starting `nft` for them costs a hundred times as much CPU
// time. The kernel answers within the write, and takes no lock for either.

const AF_NETLINK = 16;
const SOCK_RAW_NONBLOCK_CLOEXEC = 3 | 0o4000 | 0o2000000;
const NETLINK_NETFILTER = 12;
const NLM_F_REQUEST = 1;
const NLA_TYPE_MASK = 0x3fff;
const NFPROTO = { ip: 2, bridge: 7 } as const;
type Family = keyof typeof NFPROTO;
const NFT_MSG = { newGen: 0xa0f, getGen: 0xa10, newObj: 0xa12, getObj: 0xa13 } as const;
const NFTA = { genId: 1, objTable: 1, objName: 2, objType: 3, objData: 4, counterPackets: 2 } as const;
const NFT_OBJECT_COUNTER = Buffer.of(0, 0, 0, 1);
/** `nlmsghdr` and `nfgenmsg`. */
const HEADER_BYTES = 20;
const IS_LITTLE = endianness() === 'LE';
const answer = Buffer.alloc(4096);

/** -1 if there is none to be had. */
let socket: number | undefined;

function openSocket(): number {
  try {
    const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
    const open = koffi.load(null).func('int socket(int, int, int)');
    return open(AF_NETLINK, SOCK_RAW_NONBLOCK_CLOEXEC, NETLINK_NETFILTER) as number;
  } catch {
    return -1;
  }
}

const viewOf = (bytes: Buffer): DataView => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
const aligned = (length: number): number => (length + 3) & ~3;

function attribute(type: number, value: Buffer): Buffer {
  const bytes = Buffer.alloc(aligned(4 + value.length));
  viewOf(bytes).setUint16(0, 4 + value.length, IS_LITTLE);
  viewOf(bytes).setUint16(2, type, IS_LITTLE);
  value.copy(bytes, 4);
  return bytes;
}

function find(attributes: Buffer | undefined, type: number): Buffer | undefined {
  if (attributes === undefined) return undefined;
  const view = viewOf(attributes);
  for (let at = 0; at + 4 <= attributes.length;) {
    const length = Math.max(4, view.getUint16(at, IS_LITTLE));
    if ((view.getUint16(at + 2, IS_LITTLE) & NLA_TYPE_MASK) === type) return attributes.subarray(at + 4, at + length);
    at += aligned(length);
  }
  return undefined;
}

let sequence = 0;

/** The answer's attributes, valid until the next call. Undefined after any error. */
function ask(
  type: number,
  answerType: number,
  attributes: readonly Buffer[],
  family: Family = 'ip',
): Buffer | undefined {
  socket ??= openSocket();
  if (socket < 0) return undefined;
  sequence = (sequence + 1) >>> 0;
  const request = Buffer.concat([Buffer.alloc(HEADER_BYTES), ...attributes]);
  const [sent, got] = [viewOf(request), viewOf(answer)];
  sent.setUint32(0, request.length, IS_LITTLE);
  sent.setUint16(4, type, IS_LITTLE);
  sent.setUint16(6, NLM_F_REQUEST, IS_LITTLE);
  sent.setUint32(8, sequence, IS_LITTLE);
  sent.setUint8(16, NFPROTO[family]);
  try {
    writeSync(socket, request);
    let length: number;
    do length = readSync(socket, answer);
    while (got.getUint32(8, IS_LITTLE) !== sequence);
    return got.getUint16(4, IS_LITTLE) === answerType ? answer.subarray(HEADER_BYTES, length) : undefined;
  } catch {
    return undefined;
  }
}

/** Changes with every transaction on any table, also those of iptables-nft. Undefined if the kernel does not tell. */
export const rulesetGeneration = (): number | undefined =>
  find(ask(NFT_MSG.getGen, NFT_MSG.newGen, []), NFTA.genId)?.readUInt32BE();

/** Of a named counter. Undefined if there is none, or the kernel does not tell. */
export function countedPackets(table: string, counter: string, family?: Family): number | undefined {
  const object = ask(
    NFT_MSG.getObj,
    NFT_MSG.newObj,
    [
      attribute(NFTA.objTable, Buffer.from(`${table}\0`)),
      attribute(NFTA.objName, Buffer.from(`${counter}\0`)),
      attribute(NFTA.objType, NFT_OBJECT_COUNTER),
    ],
    family,
  );
  const packets = find(find(object, NFTA.objData), NFTA.counterPackets);
  return packets && Number(packets.readBigUInt64BE());
}

/** Calls `read` only if the ruleset has changed since its last result, or that result is not `isReusable`. */
export function perGeneration<T>(read: () => Promise<T>, isReusable = (_: T) => true): () => Promise<T> {
  let last: { readonly generation: number; readonly value: T } | undefined;
  return async () => {
    // Before the read, so that a change during it leads to another.
    const generation = rulesetGeneration();
    if (last !== undefined && last.generation === generation) return last.value;
    const value = await read();
    last = generation !== undefined && isReusable(value) ? { generation, value } : undefined;
    return value;
  };
}

import { createHash, hash } from 'node:crypto';

// What the client has written and was told, and whether a reading agrees with it. Pure.

export const BLOCK_BYTES = 4096;
export const LABEL_BYTES = 64;
/** Every block that the client writes begins with this. */
export const MARK = 'campaign-block';

export type Change =
  | { readonly type: 'write'; readonly file: string; readonly block: number; readonly version: number }
  | { readonly type: 'remove'; readonly file: string };

/** A block that is not all zeros, or an error: of a block, or without `block` of a whole file. */
export interface Found {
  readonly file: string;
  readonly block?: number;
  readonly label?: string;
  readonly digest?: string;
  readonly error?: string;
}

export interface Problem {
  readonly kind: 'lost' | 'wrong' | 'io-error';
  readonly text: string;
}

export interface Written {
  readonly file: string;
  readonly block: number;
  readonly version: number;
}

export const labelOf = ({ file, block, version }: Written): string => `${MARK} ${file} ${block} ${version}`;

export function contentOf(written: Written): Buffer {
  const label = labelOf(written);
  const content = createHash('shake256', { outputLength: BLOCK_BYTES }).update(label).digest();
  content.write(label.padEnd(LABEL_BYTES), 'latin1');
  return content;
}

const keyOf = ({ file, block }: Pick<Found, 'file' | 'block'>): string => `block ${block} of ${file}`;
const digestOf = (written: Written): string => hash('sha1', contentOf(written));

export class Ledger {
  /** Sent and not acknowledged, so it may or may not have happened. It is repeated until it is acknowledged. */
  pending: Change | undefined;
  readonly #blocks = new Map<string, Written & { readonly digest: string }>();

  acknowledge(change: Change): void {
    this.pending = undefined;
    if (change.type === 'write') this.#blocks.set(keyOf(change), { ...change, digest: digestOf(change) });
    else for (const [key, { file }] of this.#blocks) if (file === change.file) this.#blocks.delete(key);
  }

  blocks(): Written[] {
    return [...this.#blocks.values()];
  }

  /** A block that could not be read is not judged. */
  compare(reading: readonly Found[]): Problem[] {
    const { pending } = this;
    const problems: Problem[] = [];
    const seen = new Set(reading.map(keyOf));
    for (const found of reading) {
      const key = keyOf(found);
      const owed = this.#blocks.get(key);
      if (found.error !== undefined || found.digest === owed?.digest) continue;
      if (pending?.type === 'write' && keyOf(pending) === key && found.digest === digestOf(pending)) continue;
      const version = Number(found.label?.split(' ').at(-1));
      const isEarlier = found.digest === digestOf({ file: found.file, block: found.block ?? 0, version });
      const instead = owed === undefined ? 'nothing' : `write ${owed.version}`;
      problems.push(
        isEarlier
          ? { kind: 'lost', text: `${key} holds write ${version} instead of ${instead}` }
          : { kind: 'wrong', text: `${key} holds bytes that were never written there, instead of ${instead}` },
      );
    }
    for (const [key, { file, version }] of this.#blocks) {
      if (seen.has(key) || seen.has(keyOf({ file }))) continue;
      if (pending?.type === 'remove' && pending.file === file) continue;
      problems.push({ kind: 'lost', text: `${key} is missing or zero instead of write ${version}` });
    }
    return problems;
  }
}

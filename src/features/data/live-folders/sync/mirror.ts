import { type Base, type Entry, isUnread, otherSide, type Side } from './entries.ts';
import type { AnswerOf, TreeAccess } from './protocol.ts';

/** How long a file that is open for writing is left alone. The application's logs are always open, and an owner's upload may be slow. */
const PATIENCE_MS: Readonly<Record<Side, number>> = { host: 30_000, volume: 2_000 };
/** After a file was read, it waits this many times as long. So a large file that keeps changing takes a small part of a core. */
const REST_FACTOR = 20;
const MAX_REST_MS = 60_000;

/** What the synchronizer knows of one tree. */
export class Mirror {
  readonly entries = new Map<string, Entry>();
  readonly access: TreeAccess;
  hasJournal = false;
  /** When a scan last found a path changed, or gone, by somebody else. */
  changedAt = -Infinity;
  removedAt = -Infinity;
  readonly #side: Side;
  readonly #files = new Map<string, { digest?: AnswerOf<'digest'>; busySince?: number; restsUntil?: number }>();

  constructor(side: Side, access: TreeAccess) {
    this.#side = side;
    this.access = access;
  }

  /** Returns whether anything differs from the base that did not before. */
  async scan(base: Base, isFull: boolean): Promise<boolean> {
    const startedAt = performance.now();
    for (let isFirst = true, hasMore = true; hasMore; isFirst = false) {
      const answer = await this.access('scan', { isFull: isFull && isFirst });
      for (const [path, entry] of answer.changes) this.#take(path, entry, base.get(path)?.[this.#side]);
      hasMore = answer.hasMore;
      this.hasJournal = answer.hasJournal;
    }
    return this.changedAt >= startedAt;
  }

  #take(path: string, entry: Entry | null, agreed: Entry | undefined): void {
    if (entry === null) {
      this.entries.delete(path);
      this.#files.delete(path);
      if (agreed === undefined) return;
      this.changedAt = performance.now();
      this.removedAt = this.changedAt;
      return;
    }
    const same = [this.entries.get(path), agreed].find((one) => one?.stamp === entry.stamp && !isUnread(one));
    this.entries.set(path, { ...entry, content: same?.content ?? entry.content });
    const isAgreed = (['stamp', 'mode', 'uid', 'gid'] as const).every((name) => entry[name] === agreed?.[name]);
    if (!isAgreed && entry.kind !== 'other') this.changedAt = performance.now();
  }

  /** Finds out a file's content, unless it is being written or was read just now. `isUrgent` waits for neither. */
  async read(path: string, base: Base, isUrgent: boolean): Promise<void> {
    const { busySince = performance.now(), restsUntil = 0 } = this.#files.get(path) ?? {};
    const startedAt = performance.now();
    if (!isUrgent && startedAt < restsUntil) return;
    const splitAt = base.get(path)?.[otherSide(this.#side)]?.sizeBytes ?? 0;
    const waitsForClose = !isUrgent && startedAt - busySince < PATIENCE_MS[this.#side];
    const digest = await this.access('digest', { path, splitAt, waitsForClose });
    const restMs = Math.min(MAX_REST_MS, (performance.now() - startedAt) * REST_FACTOR);
    const isLarge = (this.entries.get(path)?.sizeBytes ?? 0) > 1024 * 1024;
    this.#files.set(path, {
      digest,
      ...(!digest && { busySince }),
      ...(isLarge && { restsUntil: startedAt + restMs }),
    });
    if (digest !== null) this.entries.set(path, { ...this.entries.get(path), ...digest.entry });
  }

  /** Returns the digest of what the file has after the end of `target`, if it begins with exactly that. */
  tailAfter(path: string, target: Entry): string | undefined {
    const digest = this.#files.get(path)?.digest;
    const isCurrent = digest?.entry.stamp === this.entries.get(path)?.stamp;
    return isCurrent && digest?.head === target.content && target.sizeBytes > 0 ? digest.tail : undefined;
  }
}

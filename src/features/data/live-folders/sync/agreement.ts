import { lstat, mkdir } from 'node:fs/promises';
import { dirname } from 'node:path';
import { type Static, Type } from 'typebox';
import { readOptionalText, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { parseJson } from '#model/json.ts';
import { checker } from '#model/record-schemas.ts';
import { afterReplacement, firstBase, forRefill, realFiles } from './base.ts';
import { type Entries, Pair, type Trees } from './entries.ts';
import type { SyncConfig } from './model.ts';

const MAX_CONFLICTS_LISTED = 100;

const Stored = Type.Object({
  base: Type.Array(Type.Tuple([Type.String(), Pair])),
  project: Type.String(),
  root: Type.String(),
  isVacant: Type.Boolean(),
  conflicts: Type.Array(Type.Object({ file: Type.String(), isReported: Type.Boolean() })),
});
const checkStored = checker(Stored);

const rootOf = (host: Entries): string => (host.get('')?.kind === 'directory' ? (host.get('')?.stamp ?? '') : '');

/** The durable state of a synchronized folder: what the two sides last agreed on. */
export class Agreement {
  base = new Map<string, Pair>();
  /** The host's directory was replaced, and the owner has put no file into the new one yet. */
  isVacant = false;
  /** Conflict files that the owner has not removed yet. `isReported`: `up` has failed for it. */
  conflicts: Static<typeof Stored>['conflicts'] = [];
  isUnsaved = false;
  readonly #config: SyncConfig;
  /** The stamps of the project's directory and of the host's, to which the base applies. Undefined before the first pass. */
  #place: { readonly project: string; readonly root: string } | undefined;
  #isLoaded = false;
  /** It applies only to a folder's very first pass. After a loss of the base, nothing is deleted and each difference is a conflict. */
  #copiedAt: number | undefined;

  constructor(config: SyncConfig) {
    this.#config = config;
  }

  async load(): Promise<void> {
    if (this.#isLoaded) return;
    const text = await readOptionalText(this.#config.stateFile);
    const stored = checkStored(parseJson(text));
    this.#isLoaded = true;
    if (text === undefined) this.#copiedAt = this.#config.copiedAt;
    if (!stored.ok) return;
    const { base, project, root, isVacant, conflicts } = stored.value;
    this.base = new Map(base);
    this.#place = { project, root };
    this.isVacant = isVacant;
    this.conflicts = conflicts;
  }

  async save(): Promise<void> {
    const { stateFile } = this.#config;
    const stored = { ...this.#place, base: [...this.base], isVacant: this.isVacant, conflicts: this.conflicts };
    await mkdir(dirname(stateFile), { recursive: true, mode: 0o700 });
    await writeWhole(stateFile, Buffer.from(JSON.stringify(stored)));
    this.isUnsaved = false;
  }

  /** The volume was deleted. One that takes its place says nothing about the host's files. */
  async forget(): Promise<void> {
    if (this.#place === undefined) return;
    this.#place = undefined;
    this.#copiedAt = undefined;
    this.base = new Map();
    await this.save();
  }

  /** How the host's directory relates to the one that the base is about. */
  standing(host: Entries, project: string): 'first' | 'same' | 'other-folder' | 'other-project' {
    if (this.#place === undefined) return 'first';
    if (this.#place.project !== project) return 'other-project';
    return this.#place.root === rootOf(host) ? 'same' : 'other-folder';
  }

  /** Makes the base apply to the host's present directory. With `fill`, a missing or vacant one is to get all files. */
  adopt(trees: Trees, project: string, fill: boolean): void {
    const { host } = trees;
    const standing = this.standing(host, project);
    const wasVacant = this.isVacant;
    if (standing === 'first') this.base = firstBase(trees, this.#copiedAt);
    else if (standing !== 'same') {
      this.base = afterReplacement(this.base, host, standing === 'other-project');
      this.isVacant = true;
    }
    this.#place = { project, root: rootOf(host) };
    this.isVacant &&= !realFiles(host).some(([path, { stamp }]) => {
      const pair = this.base.get(path);
      return pair?.writer !== 'volume' && pair?.host?.stamp !== stamp;
    });
    if (fill && (this.isVacant || !host.has(''))) {
      this.base = forRefill(this.base, host);
      this.isVacant = false;
    }
    this.isUnsaved ||= standing !== 'same' || wasVacant !== this.isVacant;
  }

  /** The synchronizer itself has created the host's directory. */
  onRootCreated(): void {
    const root = this.base.get('')?.host;
    if (this.#place && root?.kind === 'directory') this.#place = { ...this.#place, root: root.stamp };
  }

  addConflict(file: string): void {
    this.conflicts = [...this.conflicts, { file, isReported: false }].slice(-MAX_CONFLICTS_LISTED);
  }

  async forgetResolvedConflicts(): Promise<void> {
    const found = await Promise.all(this.conflicts.map(({ file }) => lstat(file).catch(() => undefined)));
    this.conflicts = this.conflicts.filter((_, i) => found[i] !== undefined);
  }
}

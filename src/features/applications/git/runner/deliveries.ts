import { lstat, readdir, writeFile } from 'node:fs/promises';
import { isAbsolute, join } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { previewAdopted } from '#features/data/project-volumes/client.ts';
import { alignBind, downloadSeed, hasContent, ignoredAmong } from './binds.ts';
import type { Checkout } from './checkout.ts';
import { differenceOfPaths } from './difference.ts';
import type { Bind, GitProject } from './project.ts';

// Accounts for each bind of a stack: it gets git's files, has none in git, or is named because it cannot get them.

const { looksLikeFile } = await loadProjectTools();

/** A link remembers this many files that git has although `.gitignore` excludes them. */
const MAX_FORCED_FILES = 100;

export class Deliveries {
  /** By volume: the binds that keep their seeds, and where the files of the others are. */
  readonly kept = new Map<string, string>();
  readonly sources = new Map<string, string>();
  /** The paths that the link records as coming from git. */
  readonly fromGit: string[] = [];
  /** By name: the binds whose files in git do not reach the containers, each with the reason. */
  readonly undelivered = new Map<string, { readonly real: string; readonly reason: string }>();
  /** These hold a stack only if a task would change. */
  readonly questions: string[] = [];
  /** These hold it in any case. */
  readonly fileQuestions: string[] = [];
  readonly notes: string[] = [];
  readonly differences: string[] = [];
  readonly uploads: (() => Promise<void>)[] = [];
  /** An adopted folder without a seed lacks some of git's files. */
  isAdoptedOutdated = false;
  readonly #client: ApiClient;
  readonly #checkout: Checkout;
  readonly #files: GitProject;

  constructor(client: ApiClient, checkout: Checkout, files: GitProject) {
    this.#client = client;
    this.#checkout = checkout;
    this.#files = files;
  }

  async add(bind: Bind): Promise<void> {
    const { name, real, volume, obstacle: reason } = bind;
    const seed = volume === undefined ? undefined : this.#files.view?.seeds[volume];
    if (volume !== undefined && reason === undefined && (await this.#deliver(bind, volume, seed))) return;
    if (volume !== undefined && seed !== undefined) this.kept.set(volume, seed);
    if (reason !== undefined && hasContent(this.#checkout, real)) this.undelivered.set(name, { real, reason });
  }

  /** Returns false if the bind stays as it is. */
  async #deliver(bind: Bind, volume: string, seed: string | undefined): Promise<boolean> {
    const [checkout, files] = [this.#checkout, this.#files];
    const { name, path, isAdopted, isWritten } = bind;
    const isInGit = hasContent(checkout, bind.real);
    if (path === undefined || !(isInGit || (files.known.fromGit.includes(name) && (isAdopted || seed !== undefined)))) {
      this.#reportAbsent(bind, seed);
      return false;
    }
    const deployed = checkout.scratch(join('.binds', volume, 'content'));
    const isDownloaded = seed !== undefined && (await downloadSeed(this.#client, seed, deployed));
    const before = isDownloaded ? await lstat(deployed) : undefined;
    if (bind.real === undefined && before?.isFile()) {
      if ((await ignoredAmong(checkout, [path])).size === 0)
        this.fileQuestions.push(`git no longer has ${name}, and its services would go on with the earlier file`);
      return false;
    }
    const standIn = checkout.standIn(path);
    // An encrypted archive beside a directory is not that directory.
    if (standIn !== undefined && (isAdopted || before?.isDirectory())) return false;
    const real = bind.real ?? (await checkout.createDirectory(path));
    if (standIn !== undefined) await checkout.decrypting(() => checkout.readStandIn(standIn));
    await checkout.prepareBind(real);
    const forced = (await checkout.forcedFiles(real)).map((one) => files.nameOf(one));
    this.fromGit.push(name, ...forced.slice(0, Math.max(0, MAX_FORCED_FILES - this.fromGit.length)));
    if (isDownloaded)
      await alignBind(checkout, deployed, real, (one) => files.known.fromGit.includes(files.nameOf(one)));
    // A merge takes an empty directory for a missing one, and would delete nothing.
    if (!isInGit && isWritten && (await readdir(real)).length === 0) await writeFile(join(real, '.gitkeep'), '');
    if (isAdopted && seed === undefined && !(await this.#needsFirstDelivery(name, volume, real))) return false;
    this.sources.set(volume, real);
    const hasSecrets = isWithin(files.directory, real) || [...checkout.decrypted].some((one) => isWithin(one, real));
    if (isDownloaded && !hasSecrets) this.differences.push(await differenceOfPaths(deployed, real, name));
    return true;
  }

  #reportAbsent({ name, path, real, isAdopted, isWritten }: Bind, seed: string | undefined): void {
    if (isAdopted || real !== undefined) return;
    if (isAbsolute(name)) this.notes.push(`git does not have ${name}, so it keeps the files that the cluster has`);
    else if (path !== undefined && seed === undefined && (!isWritten || looksLikeFile(path)))
      this.questions.push(`git has no ${this.#checkout.nameOf(path)}, so that bind would be an empty directory`);
  }

  /** A seed restarts the services, so an adopted folder gets its first only when it lacks something. */
  async #needsFirstDelivery(name: string, volume: string, real: string): Promise<boolean> {
    const preview = await previewAdopted(this.#client, this.#files.known.stack, volume, real).catch((error: unknown) =>
      hasCode(error, 'refused') ? undefined : Promise.reject(error),
    );
    if (preview?.change === undefined) {
      this.undelivered.set(name, { real, reason: 'that adopted folder has no backup that can be compared with them' });
      return false;
    }
    this.isAdoptedOutdated ||= preview.changesFiles;
    if (preview.changesFiles || preview.change.withheld !== undefined) return true;
    this.uploads.push(preview.uploadBase);
    return false;
  }
}

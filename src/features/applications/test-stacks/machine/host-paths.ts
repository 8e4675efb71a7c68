import { hash } from 'node:crypto';
import { mkdir } from 'node:fs/promises';
import { basename, join, relative } from 'node:path';
import { readMounts } from '#adapters/host/mounts.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isTimeZoneBind, isWithin } from '#model/host-access.ts';
import type { Bind } from '#model/task-container.ts';
import type { Log } from '#ports/log.ts';
import { examine } from '#features/applications/host-access/service.ts';
import { layerIn } from './layout.ts';
import { makePrivateView, type ViewContext } from './private-view.ts';

// Gives a test stack private views of its binds and shares. A socket, FIFO or device in such a view leads nowhere.
//
// The container gets each view as a sub-path of a volume, and not as a bind. One service could replace another's source with a
// symbolic link to the host's files, and the mounts of sub-paths are safe from that.

type Examined = Awaited<ReturnType<typeof examine>>;
type Request = { readonly source: string; readonly readOnly: boolean; readonly isShare: boolean };

/** These hold no sockets, devices or symbolic links, so a read-only bind of them reaches nothing else. */
const PLAIN_FILE_SYSTEMS = ['vfat', 'msdos', 'exfat'];

export interface View {
  readonly dir: string;
  readonly subPath: string;
}

export class HostPaths {
  readonly #dir: string;
  readonly #log: Log;
  readonly #ctx: ViewContext;
  /** By the host's path: the directory of its view. */
  readonly #layers = new Map<string, Promise<string>>();

  constructor(dir: string, log: Log, ctx: ViewContext) {
    this.#ctx = ctx;
    this.#dir = dir;
    this.#log = log;
  }

  /**
   * `replica` has its links resolved and its shares as binds. `sources` are those of all binds in the test stack. `restored` has,
   * by their targets, the binds that get a backup in place of the host's files.
   */
  async isolate(
    replica: DesiredReplica,
    sources: readonly string[],
    restored: ReadonlyMap<string, View> = new Map(),
  ): Promise<DesiredReplica> {
    const { spec } = replica;
    if (spec.binds === undefined) return replica;
    const [binds, volumes, sharedVolumes] = [[] as Bind[], [...spec.volumes], new Map(replica.sharedVolumes)];
    const others = await Promise.all(sources.map((source) => examine(source)));
    for (const [i, bind] of spec.binds.entries()) {
      const readOnly = !spec.copyOf?.writable?.includes(bind.target);
      const isShare = spec.shares?.some(({ target }) => target === bind.target) === true;
      const view = isTimeZoneBind({ ...bind, readOnly })
        ? undefined
        : (restored.get(bind.target) ?? (await this.#viewOf({ source: bind.source, readOnly, isShare }, others)));
      if (view === undefined) {
        binds.push({ source: bind.source, target: bind.target, readOnly: true });
        continue;
      }
      // No stored volume can have this name.
      const name = `-host-${i}`;
      volumes.push({ name, path: bind.target, readOnly, subPath: view.subPath });
      sharedVolumes.set(name, view.dir);
    }
    return { ...replica, sharedVolumes, spec: { ...spec, binds, volumes } };
  }

  /** Undefined for a path that stays a read-only bind. */
  async #viewOf({ source, readOnly, isShare }: Request, others: readonly Examined[]): Promise<View | undefined> {
    const found = await examine(source);
    if (found.kind === 'failed' || found.kind === 'special') {
      this.#log.warn(
        { source },
        'a test stack gets an empty directory in place of a path that is no file or directory',
      );
      return { dir: await this.#layer(source, 'nothing'), subPath: '' };
    }
    const isFile = found.file?.isFile === true;
    // A view does not show the mounts below its directory, so a path shares a layer only within its own mount.
    const point = found.mount?.point ?? '/';
    const [outermost] = [...others, found]
      .flatMap((one) => (one.kind === 'failed' || one.kind === 'special' || one.file?.isFile ? [] : one))
      .filter(({ path }) => isWithin(source, path) && isWithin(path, point))
      .sort((a, b) => a.path.length - b.path.length);
    if (isFile && (source === point || (readOnly && outermost === undefined))) return undefined;
    const hidden = readMounts().flatMap((mount) =>
      mount.point !== source && isWithin(mount.point, source) ? mount.point : [],
    );
    if (hidden.length > 0) this.#log.warn({ source, hidden }, 'a test stack does not see the mounts below a host path');
    if (found.kind === 'missing')
      this.#log.warn({ source }, 'a test stack gets an empty directory for a missing host path');
    const top = isShare ? point : outermost?.path;
    try {
      if (top === undefined) return { dir: await this.#layer(source, 'file'), subPath: basename(source) };
      const dir = await this.#layer(top, outermost?.kind === 'missing' ? 'nothing' : 'directory');
      return { dir, subPath: relative(top, source) };
    } catch (error) {
      const { type = '' } = readMounts().findLast((mount) => mount.point === point) ?? {};
      if (readOnly && PLAIN_FILE_SYSTEMS.includes(type)) return undefined;
      throw error;
    }
  }

  #layer(path: string, content: 'directory' | 'file' | 'nothing'): Promise<string> {
    const make = async (): Promise<string> => {
      const layer = layerIn(this.#dir, hash('sha256', path).slice(0, 16));
      const dir = join(layer, 'view');
      await mkdir(dir, { recursive: true });
      if (content !== 'nothing') await makePrivateView({ path, isFile: content === 'file' }, layer, dir, this.#ctx);
      return dir;
    };
    const layer = this.#layers.get(path) ?? make();
    this.#layers.set(path, layer);
    layer.catch(() => this.#layers.delete(path));
    return layer;
  }
}

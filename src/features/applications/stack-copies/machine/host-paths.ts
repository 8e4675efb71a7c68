import { hash } from 'node:crypto';
import { mkdir } from 'node:fs/promises';
import { dirname, join, relative } from 'node:path';
import { readMounts } from '#adapters/host/mounts.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isTimeZoneBind, isWithin } from '#model/host-access.ts';
import type { Bind } from '#model/task-container.ts';
import type { Log } from '#ports/log.ts';
import { examine } from '#features/applications/host-access/service.ts';
import { mountOverlay } from '../mount/snapshot-mount.ts';
import { layerIn } from './layout.ts';

// Gives a copy private views of its binds and shares. A socket, FIFO or device that is seen through an overlay leads nowhere.
//
// The container gets each view as a sub-path of a volume, and not as a bind. One service could replace another's source with a
// symbolic link to the host's files, and the mounts of sub-paths are safe from that.

type Examined = Awaited<ReturnType<typeof examine>>;
type Request = { readonly source: string; readonly readOnly: boolean; readonly isShare: boolean };

interface View {
  readonly dir: string;
  readonly subPath: string;
}

export class HostPaths {
  readonly #dir: string;
  readonly #log: Log;
  /** By the host's directory: its view, and whether that shows the host's files. */
  readonly #layers = new Map<string, Promise<{ readonly dir: string; readonly isMounted: boolean }>>();

  constructor(dir: string, log: Log) {
    this.#dir = dir;
    this.#log = log;
  }

  /** `replica` has its links resolved and its shares as binds. `sources` are those of all binds in the copy. */
  async isolate(replica: DesiredReplica, sources: readonly string[]): Promise<DesiredReplica> {
    const { spec } = replica;
    if (spec.binds === undefined) return replica;
    const [binds, volumes, sharedVolumes] = [[] as Bind[], [...spec.volumes], new Map(replica.sharedVolumes)];
    const others = await Promise.all(sources.map((source) => examine(source)));
    for (const [i, bind] of spec.binds.entries()) {
      const readOnly = !spec.copyOf?.writable?.includes(bind.target);
      const isShare = spec.shares?.some(({ target }) => target === bind.target) === true;
      const view = isTimeZoneBind({ ...bind, readOnly })
        ? undefined
        : await this.#viewOf({ source: bind.source, readOnly, isShare }, others);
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

  /** Undefined for a regular file that stays a read-only bind. */
  async #viewOf({ source, readOnly, isShare }: Request, others: readonly Examined[]): Promise<View | undefined> {
    const found = await examine(source);
    if (found.kind === 'failed' || found.kind === 'special') {
      this.#log.warn({ source }, 'a copy gets an empty directory in place of a path that is no file or directory');
      return { dir: (await this.#layer(source, false)).dir, subPath: '' };
    }
    const isFile = found.file?.isFile === true;
    // An overlay does not show the mounts below its directory, so a path shares a layer only within its own mount.
    const point = found.mount?.point ?? '/';
    const [outermost] = [...others, found]
      .flatMap((one) => (one.kind === 'failed' || one.kind === 'special' || one.file?.isFile ? [] : one))
      .filter(({ path }) => isWithin(source, path) && isWithin(path, point))
      .sort((a, b) => a.path.length - b.path.length);
    if (isFile && (source === point || (readOnly && outermost === undefined))) return undefined;
    const top = isShare ? point : (outermost?.path ?? dirname(source));
    const hidden = readMounts().flatMap((mount) =>
      mount.point !== source && isWithin(mount.point, source) ? mount.point : [],
    );
    if (hidden.length > 0) this.#log.warn({ source, hidden }, 'a copy does not see the mounts below a host path');
    if (found.kind === 'missing') this.#log.warn({ source }, 'a copy gets an empty directory for a missing host path');
    const { dir, isMounted } = await this.#layer(top, outermost?.kind !== 'missing');
    return isFile && !isMounted ? undefined : { dir, subPath: relative(top, source) };
  }

  #layer(lower: string, exists: boolean) {
    const make = async () => {
      const layer = layerIn(this.#dir, hash('sha256', lower).slice(0, 16));
      const dir = join(layer, 'view');
      await mkdir(dir, { recursive: true });
      const onError = (error: unknown): boolean => {
        this.#log.warn({ source: lower, error: String(error) }, 'a copy gets no private view of a host path');
        return false;
      };
      return { dir, isMounted: exists && (await mountOverlay(lower, layer, dir).then(() => true, onError)) };
    };
    const layer = this.#layers.get(lower) ?? make();
    this.#layers.set(lower, layer);
    layer.catch(() => this.#layers.delete(lower));
    return layer;
  }
}

import { posix } from 'node:path';
import { programName } from '#core/state/exposure.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { hasEnded } from '#model/records.ts';
import { isReproducible, SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { keepsReplicas } from '#features/applications/rolling-updates/model.ts';
import { type Edit, READ_ONLY_EDITS_VERSION } from '../model.ts';

// Recognises an edit that cannot change data, because it only changes files in read-only binds and none of them is a program.

const SCRIPTS = /\.(sh|bash|py[cz]?|rb|php|phar|pl|lua|exs?|[cm]?[jt]sx?|jar|war|class|dll|so|wasm|sql)$/i;
const MIGRATIONS = /migrat|changelog|initdb/i;
/** These send scripts to the browser, and run none. */
const WEB_SERVERS = /^(nginx|nginx-unprivileged|caddy|httpd|lighttpd|static-web-server)$/;
const EXECUTABLE = 0o111;

/** A read-only mount of a service that restarts. `from` and `to` are seeds. */
export interface NewFiles {
  readonly spec: TaskSpec;
  readonly mount: TaskSpec['volumes'][number];
  readonly from: string;
  readonly to: string;
}

/** The mounts whose files may change, or undefined if the edit changes a container in any other way. `specs` have their new pins. */
export function newReadOnlyFiles(state: ClusterState, edit: Edit, specs: readonly TaskSpec[]): NewFiles[] | undefined {
  if (!clusterSupports(state, READ_ONLY_EDITS_VERSION)) return undefined;
  const found: NewFiles[] = [];
  for (const { task: name, action } of edit.changes) {
    const task = taskNamed(state, name);
    const spec = specs.find((one) => one.name === name);
    // A service that has ended would run again, and may be a migration.
    if (action !== 'update' || task === undefined || spec === undefined || hasEnded(task)) return undefined;
    const volumes = spec.volumes.map((mount, i) => {
      const from = task.spec.volumes[i]?.seed;
      if (from === undefined || mount.seed === undefined || !isReproducible(mount)) return mount;
      found.push({ spec, mount, from, to: mount.seed });
      return { ...mount, seed: from };
    });
    if (!keepsReplicas(state, task.spec, { ...spec, volumes })) return undefined;
  }
  return found;
}

/** Whether the service may run this file of its bind. `path` is relative to the bind, and empty if the bind is the file. */
export function mayBeProgram(
  { spec, mount }: NewFiles,
  file: { readonly path: string; readonly mode: number },
): boolean {
  if (file.mode & EXECUTABLE) return true;
  if (WEB_SERVERS.test(programName(spec.image))) return false;
  const inContainer = posix.join(mount.path, posix.relative(mount.subPath ?? '', posix.join(SEED_CONTENT, file.path)));
  const words = [...spec.command, ...spec.args].flatMap((part) => part.split(/[\s;&|<>'"]+/));
  const isNamed = words.some((word) => posix.basename(word) === posix.basename(inContainer));
  return isNamed || SCRIPTS.test(inContainer) || MIGRATIONS.test(inContainer);
}

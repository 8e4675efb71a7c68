import { type Static, Type } from 'typebox';
import type { FieldIssue } from './errors.ts';
import { ENGINE_SOCKETS } from './host-access.ts';
import { type Bind, cleanPath } from './task-container.ts';
import { networkMode } from './task-network.ts';
import { MountPaths, type TaskSpec } from './task-spec.ts';

// The `socketView` field. A task that gets the view keeps no bind of the engine's socket in its spec, so code that does not know
// the view can never mount the real one in its place.

export const SOCKET_VIEW_DOCUMENT_FIELDS = {
  socketView: Type.Optional(
    Type.Union([Type.Boolean(), MountPaths], {
      expected: 'true, false, or a list of absolute paths',
      description:
        "true: a read-only view of the cluster replaces the bind of Docker's socket; or the paths to mount it at. false: the real socket. By default the view, unless a machine allows every task the real one.",
    }),
  ),
};

export const isSocketBind = ({ source }: Pick<Bind, 'source'>): boolean => ENGINE_SOCKETS.includes(source);
export const bindsSocket = ({ binds = [] }: TaskSpec): boolean => binds.some(isSocketBind);
export const viewPaths = ({ socketView }: TaskSpec): readonly string[] => socketView || [];

function withView({ binds = [], ...spec }: TaskSpec, paths: readonly string[]): TaskSpec {
  const others = binds.filter((bind) => !isSocketBind(bind));
  const socketView = [...new Set([...paths, ...binds.filter(isSocketBind).map(({ target }) => target)])];
  return {
    ...spec,
    ...(others.length > 0 && { binds: others }),
    socketView: socketView.length > 0 ? socketView : ENGINE_SOCKETS.slice(0, 1),
  };
}

/** The spec with the view in place of the socket, unless its author has chosen. */
export const preferringView = (spec: TaskSpec): TaskSpec =>
  spec.socketView === undefined && bindsSocket(spec) ? withView(spec, []) : spec;

/** Applies a document's `socketView` to its spec. Problems are appended to `issues`. */
export function withSocketView(
  spec: TaskSpec,
  { socketView }: Static<Type.TObject<typeof SOCKET_VIEW_DOCUMENT_FIELDS>>,
  issues: FieldIssue[],
): TaskSpec {
  if (!socketView) return socketView === false && bindsSocket(spec) ? { ...spec, socketView } : spec;
  if (spec.runtime !== 'docker')
    issues.push({ path: 'socketView', message: 'applies only to containers; leave it out, or give an image' });
  const paths = socketView === true ? [] : socketView.filter((path) => path !== null).map(cleanPath);
  if (paths.includes('/')) issues.push({ path: 'socketView', message: 'expected paths other than /' });
  return withView(spec, paths);
}

/** Says which socket a task gets, since neither shows what Docker's would. */
export function socketWarnings(spec: TaskSpec): string[] {
  const setting = spec.service === undefined ? 'socketView' : 'x-task-org.socketView';
  const pin = (path: string | undefined): string =>
    spec.service === undefined
      ? ''
      : `; to keep it with the containers that it starts, give it the real socket of one machine with x-task-org.mounts or --storage ${spec.service}:${path}=pinned`;
  if (bindsSocket(spec) && spec.socketView === undefined)
    return [
      `${spec.name} gets the real Docker socket, which shows the containers of one machine only; for a read-only view of all machines, as a proxy needs, set ${setting}: true${pin(spec.binds?.find(isSocketBind)?.target)}`,
    ];
  if (viewPaths(spec).length === 0) return [];
  const mode = networkMode(spec);
  return [
    `${spec.name} gets a read-only view of the cluster as its Docker socket, with the containers that share a network with it, and cannot start, stop or enter any; for the real socket, set ${setting}: false${pin(viewPaths(spec)[0])}`,
    ...(mode === 'bridge' || spec.namespaces?.network
      ? []
      : [
          `${spec.name} is in the network ${mode}, so its socket shows no other machine; attach it to its backends' networks`,
        ]),
  ];
}

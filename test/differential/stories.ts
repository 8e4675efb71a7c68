import { scripts, selection } from './stories/commands.ts';
import { container } from './stories/container.ts';
import { differences } from './stories/differences.ts';
import { hooks } from './stories/hooks.ts';
import { pull, upgrade } from './stories/images.ts';
import { keys } from './stories/keys.ts';
import { engine, lifecycle, order } from './stories/lifecycle.ts';
import { hostPaths, socket } from './stories/machine.ts';
import { names, namespaces, ports } from './stories/names.ts';
import { restarts } from './stories/restarts.ts';
import { run } from './stories/run.ts';

/** For CI. The longest come first, because five run at a time. */
export const QUICK_STORIES = [run, container, names, socket];

export const CLUSTER_STORIES = [
  selection,
  hooks,
  lifecycle,
  run,
  container,
  order,
  restarts,
  upgrade,
  names,
  differences,
  namespaces,
  hostPaths,
  keys,
];

/** These look at the machine on which the commands run. */
export const ONE_MACHINE_STORIES = [scripts, pull, ports, engine];

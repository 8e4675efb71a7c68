import { container } from './stories/container.ts';
import { differences } from './stories/differences.ts';
import { pull, upgrade } from './stories/images.ts';
import { engine, lifecycle, order } from './stories/lifecycle.ts';
import { hostPaths, socket } from './stories/machine.ts';
import { names, namespaces, ports } from './stories/names.ts';
import { run } from './stories/run.ts';

/** The longest come first, because five run at a time. */
export const QUICK_STORIES = [
  lifecycle,
  run,
  container,
  order,
  upgrade,
  names,
  differences,
  namespaces,
  hostPaths,
  socket,
  ports,
  engine,
];

/** The others look at the machine on which the commands run. */
export const CLUSTER_STORIES = [lifecycle, run, container, order, upgrade, names, differences, namespaces, hostPaths];

export const REGISTRY_STORIES = [pull];

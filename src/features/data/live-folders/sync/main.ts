import { join } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { Calls, type Message } from './calls.ts';
import type { AgentMethods, AnswerOf, ProcessMethods, RequestOf } from './protocol.ts';
import { ReplacedFiles } from './replaced-files.ts';
import { Synchronizer } from './synchronizer.ts';
import { Tree } from './tree.ts';

// The sync process's program: `folder-sync.js STATE_DIRECTORY`. It does all file work of synchronized folders, for this machine's
// folders and for its volumes, and ends with its agent.

const replaced = new ReplacedFiles(join(process.argv[2] ?? '', 'replaced'));
const folders = new Map<string, Synchronizer>();
/** A change is announced once, until the next scan. */
const trees = new Map<number, { readonly tree: Tree; isAnnounced: boolean }>();

const methods: ProcessMethods = {
  start: (config) => {
    const { directory } = config;
    // What a stopped synchronizer still has under way must not reach the volume of its successor.
    const call: typeof agent.call = (method, body) =>
      folders.get(directory) === synchronizer
        ? agent.call(method, body)
        : Promise.reject(new TaskOrgError('aborted', 'it is no longer synchronized'));
    const synchronizer: Synchronizer = new Synchronizer(config, replaced, {
      connect: () => call('connect', directory),
      volume: (operation, request) =>
        call('operate', { directory, operation, request }) as Promise<AnswerOf<typeof operation>>,
      release: () => call('release', directory),
      beforeDeletion: (names) => call('beforeDeletion', { directory, names }),
      promote: () => call('promote', directory),
      onStatus: (status) => agent.notify('report', { directory, status }),
    });
    folders.set(directory, synchronizer);
  },
  stop: (directory) => {
    const synchronizer = folders.get(directory);
    folders.delete(directory);
    return synchronizer?.stop();
  },
  wake: (directory) => folders.get(directory)?.wake(),
  flush: ({ directory, fill }) => folders.get(directory)?.flush(fill),
  openTree: ({ id, root }) => {
    const onChange = (): void => {
      if (!opened.isAnnounced) agent.notify('treeChanged', id);
      opened.isAnnounced = true;
    };
    const opened = { tree: new Tree(root, true, onChange), isAnnounced: false };
    trees.set(id, opened);
  },
  operate: ({ id, operation, request }) => {
    const opened = trees.get(id);
    if (opened === undefined) throw new TaskOrgError('unreachable', 'its volume is not open');
    opened.isAnnounced &&= operation !== 'scan';
    return opened.tree.access(operation, request as RequestOf<typeof operation>);
  },
  closeTree: (id) => {
    const opened = trees.get(id);
    trees.delete(id);
    return opened?.tree.close();
  },
};

const agent: Calls<AgentMethods> = new Calls((message) => process.send?.(message, () => {}), methods);
process.on('message', (message) => agent.receive(message as Message));
// An exit would wait for a system call on a stalled volume.
process.on('disconnect', () => process.kill(process.pid, 'SIGKILL'));

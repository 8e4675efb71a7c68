import { constants, openSync, readlinkSync } from 'node:fs';
import { LIVE_FOLDER_TYPE, readMounts } from '#adapters/host/mounts.ts';
import type { Attachment, ToolResult } from '../model.ts';
import {
  attachMount,
  CLONE,
  check,
  cloneMount,
  MNT_DETACH_NOFOLLOW,
  MS,
  mount,
  setns,
  umount2,
  unshare,
} from './libc.ts';
import { closing, pathOf } from './nodes.ts';

// A container sees only the mounts that its binds had when it started. So a later live folder is mounted in its namespace too.

const O_PATH = 0o10000000;

function openClone(source: string): number {
  return closing(openSync(source, O_PATH | constants.O_NOFOLLOW), (fd) => {
    // The application can put a link to any path of the machine into its folder.
    if (readlinkSync(pathOf(fd)) !== source) throw new Error('its path leads through a symbolic link');
    return cloneMount(fd);
  });
}

/** Leaves this thread in the namespace of a container, so the process must end afterwards. */
export function attachAll(attachments: readonly Attachment[]): Pick<ToolResult, 'errors' | 'failed'> {
  const errors: string[] = [];
  const failed: number[] = [];
  const attempt = <T>(one: Attachment, work: () => T): T[] => {
    try {
      return [work()];
    } catch (error) {
      errors.push(`${one.target} in the container ${one.container}: ${(error as Error).message}`);
      failed.push(attachments.indexOf(one));
      return [];
    }
  };
  // Everything is opened first, because no path of the machine can be reached from a container's namespace.
  const opened = attachments.flatMap((one) =>
    attempt(one, () => ({
      one,
      earlier: readMounts(`/proc/${one.pid}/mountinfo`).filter(
        ({ point, type }) => point === one.target && type === LIVE_FOLDER_TYPE,
      ),
      namespace: openSync(`/proc/${one.pid}/ns/mnt`, 'r'),
      clone: one.source === undefined ? undefined : openClone(one.source),
    })),
  );
  check(unshare(CLONE.fs), 'cannot leave the file system context');
  for (const { one, earlier, namespace, clone } of opened)
    attempt(one, () => {
      const { target, readOnly } = one;
      check(setns(namespace, CLONE.newNs), 'cannot enter it');
      for (const _ of earlier) umount2(target, MNT_DETACH_NOFOLLOW);
      if (clone === undefined) return;
      attachMount(clone, target);
      const flags = MS.remount | MS.bind | MS.readOnly | MS.noSuid | MS.noDev;
      if (readOnly) check(mount(null, target, null, flags, null), 'cannot make it read-only');
      check(mount(null, target, null, MS.private, null), 'cannot make it private');
    });
  return { errors, failed };
}

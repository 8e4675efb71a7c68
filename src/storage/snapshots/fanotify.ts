import { constants, readFileSync } from 'node:fs';
import { constants as os } from 'node:os';
import { closingFd } from './closing.ts';
import { area, check, type FileStat, failure, libc, openFile, statAt } from './system-calls.ts';

// The system calls of change tracking: fanotify(7) with file handles, and a test for writers. They need Linux 5.9 and root.

const INIT = { cloexec: 0x1, nonblock: 0x2, reportFid: 0x200, reportDirFidAndName: 0xc00 } as const;
const MARK = { add: 0x1, onlyDirectory: 0x8, fileSystem: 0x100 } as const;
export const FAN = {
  modify: 0x2,
  attrib: 0x4,
  open: 0x20,
  /** Moved from, moved to, created, deleted. */
  names: 0x3c0,
  overflow: 0x4000,
  onChild: 0x8000000,
  onDirectory: 0x40000000,
} as const;
const MARKED = FAN.modify | FAN.attrib | FAN.open | FAN.names | FAN.onChild | FAN.onDirectory;
/** Byte offsets in `fanotify_event_metadata`, in `fanotify_event_info_fid`, and in `file_handle`. */
const EVENT = { length: 0, headerLength: 6, mask: 8, pid: 20 } as const;
const INFO = { type: 0, length: 2, handle: 12 } as const;
const HANDLE = { length: 0, bytes: 8 } as const;
const INFO_TYPE = { file: 1, directoryAndName: 2 } as const;
const MAX_HANDLE_BYTES = 128;
const AT_EMPTY_PATH = 0x1000;
const O_PATH_CLOEXEC = 0o12000000;
const FCNTL = { setSignal: 10, setLease: 1024, readLease: 0, unlock: 2 } as const;

const events = area(64 * 1024);
const handle = area(HANDLE.bytes + MAX_HANDLE_BYTES);
const mountId = area(8);
const emptyName = area(1);
emptyName.buffer.fill(0);

/** A `struct file_handle` as a byte string. It names an inode, and is never used for another. */
export type Handle = string;

export interface FileEvent {
  readonly mask: number;
  readonly pid: number;
  /** Undefined if a file has got or lost a name, or was reached without one. */
  readonly directory: Handle | undefined;
  /** `.` for the directory itself. */
  readonly name: string;
  /** The file that was opened or changed. Undefined in events about names and directories. */
  readonly file: Handle | undefined;
}

export const openEventQueue = (): number =>
  check(
    libc.fanotify_init(INIT.cloexec | INIT.nonblock | INIT.reportFid | INIT.reportDirFidAndName, constants.O_RDONLY),
    'fanotify_init',
  );

/** Reports events of the directory and its direct children. */
export const markDirectory = (queue: number, directory: number): number =>
  check(libc.fanotify_mark(queue, MARK.add | MARK.onlyDirectory, MARKED, directory, 0), 'fanotify_mark');

/** Reports events of everything on the directory's file system, and every change of a file's number of names. */
export const markFileSystem = (queue: number, directory: number): number =>
  check(libc.fanotify_mark(queue, MARK.add | MARK.fileSystem, MARKED, directory, 0), 'fanotify_mark');

/** False once the marked file system has been unmounted, which causes no event. */
export const hasFileSystemMark = (queue: number): boolean =>
  readFileSync(`/proc/self/fdinfo/${queue}`, 'latin1').includes('fanotify sdev:');

/** Some of the queued events. Empty if the queue is. */
export function readEvents(queue: number): FileEvent[] {
  const { buffer } = events;
  const length = libc.read(queue, events.at, buffer.length);
  if (length < 0) {
    const error = failure('fanotify');
    if (error.code === 'EAGAIN') return [];
    throw error;
  }
  const found: FileEvent[] = [];
  for (let at = 0, end = 0; at < length; at = end) {
    end = at + buffer.readUInt32LE(at + EVENT.length);
    let [directory, name, file]: [Handle | undefined, string, Handle | undefined] = [undefined, '', undefined];
    let info = at + buffer.readUInt16LE(at + EVENT.headerLength);
    for (; info < end; info += buffer.readUInt16LE(info + INFO.length)) {
      const type = buffer[info + INFO.type];
      if (type === INFO_TYPE.file) file = handleAt(buffer, info + INFO.handle);
      if (type !== INFO_TYPE.directoryAndName) continue;
      directory = handleAt(buffer, info + INFO.handle);
      const nameAt = info + INFO.handle + directory.length;
      name = buffer.toString('latin1', nameAt, buffer.indexOf(0, nameAt));
    }
    const [mask, pid] = [buffer.readUInt32LE(at + EVENT.mask), buffer.readInt32LE(at + EVENT.pid)];
    found.push({ mask, pid, directory, name, file });
  }
  return found;
}

const handleAt = (buffer: Buffer, at: number): Handle =>
  buffer.toString('latin1', at, at + HANDLE.bytes + buffer.readUInt32LE(at + HANDLE.length));

export function handleOf(fd: number): Handle {
  handle.buffer.writeUInt32LE(MAX_HANDLE_BYTES, HANDLE.length);
  check(libc.name_to_handle_at(fd, emptyName.at, handle.at, mountId.at, AT_EMPTY_PATH), 'name_to_handle_at');
  return handleAt(handle.buffer, 0);
}

/** Undefined if the inode has been deleted. `directory` is any on the same file system. */
export function statOfHandle(directory: number, file: Handle): FileStat | undefined {
  handle.buffer.write(file, 'latin1');
  const fd = libc.open_by_handle_at(directory, handle.at, O_PATH_CLOEXEC);
  if (fd < 0) {
    const error = failure('open_by_handle_at');
    if (error.code === 'ESTALE') return undefined;
    throw error;
  }
  return closingFd(fd, () => statAt(fd, ''));
}

/**
 * False only if the file is gone, or no process has it open or mapped for writing: the kernel grants a read lease only then. The
 * lease is released at once. An open for writing in between waits for that, or fails with EAGAIN if it has O_NONBLOCK.
 */
export function mayHaveWriter(directory: number, name: string): boolean {
  const kind = statAt(directory, name)?.kind;
  // Opening a fifo would wake its writer.
  if (kind !== 'file') return kind === 'fifo';
  const fd = openFile(directory, name);
  if (fd === undefined) return true;
  return closingFd(fd, () => {
    // Such an open signals the lease's holder. The default, SIGIO, would end this process; SIGURG is ignored.
    if (libc.fcntl(fd, FCNTL.setSignal, os.signals.SIGURG) !== 0) return true;
    if (libc.fcntl(fd, FCNTL.setLease, FCNTL.readLease) !== 0) return true;
    // Closing is not enough, because a child that is being started shares the descriptor.
    libc.fcntl(fd, FCNTL.setLease, FCNTL.unlock);
    return false;
  });
}

export interface PathInfo {
  readonly kind: 'missing' | 'file' | 'directory' | 'link' | 'other';
  /** Of a link: the absolute path that it finally leads to. Otherwise empty. */
  readonly target: string;
}

export interface ProcessList {
  /** The columns of `ps -ef` on the container's machine. */
  readonly titles: readonly string[];
  readonly processes: readonly (readonly string[])[];
}

export interface ContainerUser {
  readonly uid: number;
  readonly gid: number;
}

/** A frozen container that has no network any more. */
export interface IsolatedContainer {
  /** Sends the signal and thaws the container, which the supervisor must have forgotten. False if it outlasts the grace. */
  stop(stopSignal: string, graceMs: number): Promise<boolean>;
}

/** The files and processes of one container. Needs no program inside it. Paths are the container's. */
export interface ContainerAccess {
  stat(path: string, signal: AbortSignal): Promise<PathInfo>;
  /** A tar archive of the path's last component and all below it. The engine answers nothing else about the container meanwhile. */
  read(path: string, signal: AbortSignal): AsyncIterable<Uint8Array>;
  /**
   * Unpacks a tar archive into a directory. The engine writes from outside the container, so a pause or a fence does not stop it.
   * `asUser`: the files get the container's user, not the owners in the archive.
   */
  write(directory: string, archive: AsyncIterable<Uint8Array>, asUser: boolean, signal: AbortSignal): Promise<void>;
  /** The user that the first process runs as. Known before the container has started. */
  user(signal: AbortSignal): Promise<ContainerUser>;
  /** Of the first process. Undefined if it has ended, or if this peer cannot see it. */
  pid(signal: AbortSignal): Promise<number | undefined>;
  processes(signal: AbortSignal): Promise<ProcessList>;
  /** Whether the kernel reports its processes as frozen or gone. */
  isHalted(): boolean;
  /** Takes a frozen container's network down for good. Throws if it shares the machine's, or a command runs in it. */
  isolate(signal: AbortSignal): Promise<IsolatedContainer>;
}

import { posix } from 'node:path';
import { evidenceFor } from './databases.ts';

// Classifies a container's own files, those outside its mounts, by their paths.

/** The records version from which they follow a task to other machines. */
export const CONTAINER_FILES_VERSION = 15;
/** An answer names at most this many places of one container. */
export const MAX_DATA_PLACES = 8;

const DISPOSABLE =
  /^\/(dev|proc|run|sys|var\/(cache|lock|run))(\/|$)|\/(\.cache|__pycache__)(\/|$)|\.pid$|\/docker-init$|^\/\.dockerenv$|^\/etc\/(hostname|hosts|mtab|resolv\.conf)$/;
const TEMPORARY = /^\/(tmp|var\/(log|tmp))(\/|$)/;
/** Logs, and what entry points write at every start: accounts, the time zone, certificates and rendered templates. */
const GENERATED = [
  /\.log(\.\d+)?(\.gz)?$/,
  /^\/etc\/(passwd|group|g?shadow|sub[ug]id)-?$/,
  /^\/etc\/(timezone|localtime|machine-id|ld\.so\.cache|environment|crontab|mailname|aliases|[^/]*rc)$/,
  /^\/etc\/((ssl|pki)\/.*|.*\.(conf|cnf|ini))$/,
];
const STANDARD = /^\/(bin|etc|home|lib|lib64|mnt|opt|root|sbin|srv|usr(\/(bin|lib|local|sbin|share))?|var(\/lib)?)?$/;

/** A cache, the state of a running process, or a file of the engine. No service misses it. */
export const isDisposable = (path: string): boolean => DISPOSABLE.test(path);

/** Disposable, or in a directory for temporary files or logs. */
export const isTemporary = (path: string): boolean => isDisposable(path) || TEMPORARY.test(path);

/** Whether a regular file that has content is likely to hold data that nothing can make again. */
export const looksLikeData = (path: string): boolean =>
  !isTemporary(path) && (!GENERATED.some((pattern) => pattern.test(path)) || evidenceFor(path).length > 0);

/** A volume at such a directory would hide the system files of every later image. */
export const isStandardDirectory = (path: string): boolean => STANDARD.test(path);

/** The directory at which a volume would protect the file, or the file itself if no volume can be there. */
export const placeOfFile = (path: string): string =>
  isStandardDirectory(posix.dirname(path)) ? path : posix.dirname(path);

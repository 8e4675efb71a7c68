import { resolve } from 'node:path';

/** The file that an entry of `security_opt` names as its seccomp profile, if any. */
export function seccompFile(option: string, directory: string): string | undefined {
  const path = /^seccomp[:=](?!unconfined$|builtin$|\{)(.+)/.exec(option)?.[1];
  return path === undefined ? undefined : resolve(directory, path);
}

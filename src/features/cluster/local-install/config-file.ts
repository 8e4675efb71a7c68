import { existsSync, mkdirSync, readFileSync, rmdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { PACKAGE_DIR } from '#adapters/host/own-release.ts';
import { isRoot, serviceConfigFile } from '#client/local-peer.ts';
import { NEEDRESTART_FILE, NEEDRESTART_RULE } from './unit.ts';

// The service's configuration file. The peer creates it, so that it also appears after any kind of upgrade. The service's
// command does not name it, so the release that an upgrade goes back to can run that command too.

const TEMPLATE = `# Settings of this machine's peer. "task-org config show" lists them all. The service's flags override this file.
# These two apply at once. Others need a restart of the service.

# What containers may use of this machine, besides what "task-org allow" has granted.
# allow: [host-network, "/srv/media:ro"]

# With false, "task-org allow" applies here only if it is run on this machine, without --all.
# allowFromCluster: true
`;

/** Never replaces a file. Without one, the peer runs on its defaults. */
export function createConfigFile(path: string, text = TEMPLATE, mode = 0o600): void {
  try {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text, { flag: 'wx', mode });
  } catch {
    // It exists, or the directory is read-only.
  }
}

/** An edited file stays. */
export function removeUneditedConfigFile(path = serviceConfigFile(), text = TEMPLATE): void {
  try {
    if (readFileSync(path, 'utf8') === text) rmSync(path);
  } catch {
    // There is none.
  }
}

/** needrestart leaves users' services alone, and with the .deb the file is dpkg's. */
const ownsExemption = (): boolean => isRoot() && !existsSync(PACKAGE_DIR);

/** Also where needrestart is not installed yet. */
export function addNeedrestartExemption(): void {
  if (ownsExemption()) createConfigFile(NEEDRESTART_FILE, NEEDRESTART_RULE, 0o644);
}

export function removeNeedrestartExemption(): void {
  if (!ownsExemption()) return;
  removeUneditedConfigFile(NEEDRESTART_FILE, NEEDRESTART_RULE);
  try {
    for (const dir of [dirname(NEEDRESTART_FILE), dirname(dirname(NEEDRESTART_FILE))]) rmdirSync(dir);
  } catch {
    // They hold other files, or do not exist.
  }
}

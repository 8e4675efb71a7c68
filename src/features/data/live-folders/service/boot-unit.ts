import { existsSync } from 'node:fs';
import { mkdir, rm, symlink } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { readOptionalText, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { installedService } from '#client/local-peer.ts';
import { commandLine, quote } from '#model/systemd-words.ts';
import { TOOLS } from './tools.ts';

// The peer starts after Docker. A unit of its own mounts the live folders earlier, so that no container or job finds one empty.

const UNIT = 'task-org-folders.service';
const UNIT_DIRECTORY = '/etc/systemd/system';

export const renderBootUnit = (
  dataDir: string,
): string => `# Written by the task-org peer while this machine has live folders.
[Unit]
Description=task-org live folders
After=local-fs.target
RequiresMountsFor=${quote(dataDir)}
Before=docker.service cron.service crond.service anacron.service smbd.service task-org-peer.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=${commandLine([process.execPath, fileURLToPath(TOOLS), dataDir])}
TimeoutStartSec=30
TimeoutStopSec=5
`;

/** Writes or removes the unit. Only the peer that is installed as the system's service has one. */
export async function keepBootUnit(dataDir: string, isWanted: boolean): Promise<void> {
  if (!existsSync('/run/systemd/system') || installedService(true)?.dataDir !== dataDir) return;
  const file = join(UNIT_DIRECTORY, UNIT);
  const link = join(UNIT_DIRECTORY, 'multi-user.target.wants', UNIT);
  if (!isWanted) return void (await Promise.all([link, file].map((path) => rm(path, { force: true }))));
  const text = renderBootUnit(dataDir);
  if ((await readOptionalText(file)) !== text) await writeWhole(file, Buffer.from(text));
  await mkdir(dirname(link), { recursive: true });
  if (!existsSync(link)) await symlink(file, link);
}

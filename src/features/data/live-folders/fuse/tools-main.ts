import { readFileSync } from 'node:fs';
import type { OriginalState, ToolRequest, ToolResult } from '../model.ts';
import { mountAtBoot } from '../service/mount-process.ts';
import { attachAll } from './containers.ts';
import { CLONE, check, MS, mount, unshare } from './libc.ts';
import { withUnmounted } from './mount-point.ts';
import { removeOriginal, settleOriginal } from './original.ts';

// `folder-tools.js` carries out the request on its standard input, in another mount namespace than the agent's.
// `folder-tools.js DATA-DIR` mounts the folders at boot.

function carryOut(request: ToolRequest): ToolResult {
  if (request.kind === 'attach') return { ...attachAll(request.attachments), originals: {} };
  // In a private namespace the folders can be unmounted, which shows the directories below them.
  check(unshare(CLONE.newNs), 'cannot make a mount namespace');
  check(mount(null, '/', null, MS.rec | MS.private, null), 'cannot make the mounts private');
  const errors: string[] = [];
  const originals: Record<string, OriginalState> = {};
  for (const folder of request.folders)
    try {
      originals[folder.directory] = withUnmounted(folder.directory, (fd) => {
        if (request.kind === 'remove-originals') removeOriginal(fd);
        return settleOriginal(fd, folder);
      });
    } catch (error) {
      errors.push(`the original of ${folder.directory}: ${(error as Error).message}`);
    }
  return { errors, originals };
}

const [, , dataDir] = process.argv;
if (dataDir === undefined) process.stdout.write(JSON.stringify(carryOut(JSON.parse(readFileSync(0, 'utf8')))));
else await mountAtBoot(dataDir);

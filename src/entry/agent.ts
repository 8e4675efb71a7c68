import { flushCompileCache } from 'node:module';
import { setFlagsFromString } from 'node:v8';
import { sendToSupervisor } from '#adapters/boot-probe/ipc-boot-link.ts';
import { allowSlowConnections } from '#adapters/host/connect-attempts.ts';
import { answerInterfacesAtOnce } from '#adapters/host/interfaces.ts';
import { protectFromOomKiller } from '#adapters/host/oom.ts';
import { lowerPriorityOfChildren, raisePriority } from '#adapters/host/priority.ts';
import { awaitedCondition } from '#adapters/host/start-wait.ts';
import { trimHeapWhenQuiet } from '#adapters/host/trim-heap.ts';
import { withholdDescriptors } from '#adapters/process/inherited-descriptors.ts';
import { reasonOfStop } from '#agent/departure.ts';
import { handleFaults } from '#agent/faults.ts';
import { reportWait, waitForPrerequisites } from '#agent/prerequisites.ts';
import { loadSettings } from '#agent/settings.ts';
import { startAgent } from '#agent/start-agent.ts';
import { EXIT_AGAIN, EXIT_CONFIGURATION } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Maintenance } from '#model/records.ts';
import { escapeLine, escapeText } from '#model/terminal-text.ts';

// The agent's process, started by boot. Errors that a restart cannot mend end with EXIT_CONFIGURATION, so that boot gives up.

const FINAL = new Set([
  'invalid_input',
  'data_dir_locked',
  'data_dir_unusable',
  'token_expired',
  'token_invalid',
  'token_other_cluster',
  'port_in_use',
  'log_lost',
  'no_runtime',
  'wrong_version',
]);

/** Closing connections and stores takes no longer than this. */
const CLOSE_TIMEOUT_MS = 15_000;

function report(error: unknown): number {
  if (!(error instanceof TaskOrgError)) {
    process.stderr.write(`task-org-peer: ${error instanceof Error ? (error.stack ?? error.message) : String(error)}\n`);
    return 1;
  }
  process.stderr.write(`task-org-peer: ${escapeText(error.message)}\n`);
  for (const issue of error.details)
    process.stderr.write(`  ${issue.path === '' ? '' : `${escapeLine(issue.path)}: `}${escapeLine(issue.message)}\n`);
  if (error.hint) process.stderr.write(`  hint: ${escapeText(error.hint)}\n`);
  return FINAL.has(error.code) ? EXIT_CONFIGURATION : 1;
}

handleFaults();

// What goes through here in bulk (chunks, images) is in buffers outside the heap. Left alone, V8 goes through the whole heap for each
// 64 MB of them: that was two fifths of all processor time of a restore.
setFlagsFromString('--external-memory-accounted-in-global-limit');
// For the worker threads, which would otherwise get the main thread's small young generation.
setFlagsFromString('--max-semi-space-size=16');
withholdDescriptors();
allowSlowConnections();
raisePriority();
lowerPriorityOfChildren();
protectFromOomKiller();
trimHeapWhenQuiet();
await answerInterfacesAtOnce();
let dataDir: string | undefined;
try {
  const loaded = loadSettings(process.argv.slice(2), process.env);
  dataDir = loaded.dataDir;
  await waitForPrerequisites(loaded);
  const agent = await startAgent(process.argv.slice(2), process.env);
  // Else it would be written when the process ends, and one that is killed leaves nothing to its successor.
  flushCompileCache();
  sendToSupervisor({ type: 'started' });
  const end = async (kind: Maintenance): Promise<void> => {
    await agent.depart(kind);
    setTimeout(() => process.kill(process.pid, 'SIGKILL'), CLOSE_TIMEOUT_MS).unref();
    await agent.stop();
  };
  process.once('SIGTERM', () => void reasonOfStop(process.env).then(end));
  process.once('SIGINT', () => void end('restart'));
  process.on('SIGUSR2', () => void end('shutdown'));
  const code = await agent.finished;
  // After a fault nothing more may be said or acknowledged: the others find out as they do of any death.
  if (code === 0) await Promise.race([agent.stop(), new Promise((resolve) => setTimeout(resolve, 5000).unref())]);
  process.exit(code);
} catch (error) {
  const code = report(error);
  // Such as a disk with room for the first write, but not for opening the store.
  const condition = dataDir === undefined ? undefined : awaitedCondition(error, dataDir);
  if (condition !== undefined) reportWait(condition);
  process.exit(condition === undefined ? code : EXIT_AGAIN);
}

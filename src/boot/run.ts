import { join } from 'node:path';
import { lockCode, protectFromOomKiller } from '#adapters/host/oom.ts';
import { raisePriority } from '#adapters/host/priority.ts';
import { retryWhileTemporary } from '#adapters/host/start-wait.ts';
import { trimHeapWhenQuiet } from '#adapters/host/trim-heap.ts';
import { EXIT_CONFIGURATION } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeText } from '#model/terminal-text.ts';
import { createBootLog } from './log.ts';
import { startLogRotation } from './log-rotation.ts';
import { parseBootArguments } from './options.ts';
import { connectServiceManager } from './service-manager.ts';
import { Supervisor, takeDataDir } from './supervisor.ts';

/** The main function of the supervisor, which restarts the agent and enforces leases. Resolves to the exit code. */
export async function runBoot(argv: readonly string[]): Promise<number> {
  const log = createBootLog();
  // First, so that the watchdog is also fed while the supervisor waits.
  const manager = connectServiceManager(process.env, log);
  let supervisor: Supervisor;
  try {
    const options = parseBootArguments(argv);
    const unlock = await retryWhileTemporary(() => takeDataDir(options.dataDir), options.dataDir, manager.waitingFor);
    supervisor = new Supervisor(options, { unlock, waitingFor: manager.waitingFor, log });
    startLogRotation(join(options.dataDir, 'peer.log'), log);
  } catch (error) {
    manager.close();
    const hint = error instanceof TaskOrgError && error.hint !== undefined ? `\n  hint: ${error.hint}` : '';
    process.stderr.write(
      escapeText(`task-org-peer: ${error instanceof Error ? error.message : String(error)}${hint}\n`),
    );
    return EXIT_CONFIGURATION;
  }
  // Keep running after a bug: otherwise only the guard script would be left to enforce leases.
  process.on('uncaughtException', (error) => log.error({ error: error.stack }, 'fault in the supervisor'));
  process.on('unhandledRejection', (error) => log.error({ error: String(error) }, 'fault in the supervisor'));
  for (const signal of ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGUSR2'] as const) {
    process.on(signal, () => supervisor.stop(signal === 'SIGHUP' ? 'SIGTERM' : signal));
  }
  raisePriority();
  protectFromOomKiller();
  await supervisor.start();
  lockCode();
  trimHeapWhenQuiet();
  const code = await supervisor.finished;
  await supervisor.close();
  manager.close();
  return code;
}

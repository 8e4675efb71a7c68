#!/usr/bin/env node
// The peer's program: boot in this process, the agent as its child. Kept free of imports that boot does not need, since this
// process lives as long as the machine and is to stay small.

const REQUIRED_NODE = 26;
const major = Number(process.versions.node.split('.')[0]);
if (major < REQUIRED_NODE) {
  process.stderr.write(
    `task-org-peer needs Node ${REQUIRED_NODE} or newer; this is ${process.version}.\nInstall a newer Node, or run it from a clone with npx, which brings its own.\n`,
  );
  process.exit(78);
}

let argv: readonly string[] = process.argv.slice(2);
if (argv.includes('--help') || argv.includes('-h')) {
  const { PEER_USAGE } = await import('#agent/settings.ts');
  process.stdout.write(PEER_USAGE);
  process.exit(0);
}
if (argv.includes('--version')) {
  const { VERSION } = await import('#model/version.ts');
  process.stdout.write(`${VERSION}\n`);
  process.exit(0);
}

const { takeJoinToken } = await import('./join-token.ts');
try {
  const taken = takeJoinToken(argv);
  argv = taken.argv;
  if (taken.token !== undefined) process.env.TASKORG_JOIN = taken.token;
  // Overwrites what this process shows as its command line.
  if (taken.exposed) process.title = process.argv[1] ?? 'task-org-peer';
} catch (error) {
  const { escapeText } = await import('#model/terminal-text.ts');
  process.stderr.write(`task-org-peer: ${escapeText((error as Error).message)}\n`);
  process.exit(78);
}

const { runBoot } = await import('#boot/run.ts');
const { defaultDataDir, homeDataDir } = await import('#client/local-peer.ts');
const { namedDataDir } = await import('./peer-data-dir.ts');

const named = await namedDataDir(argv, process.env).catch(async (error: unknown) => {
  (await import('#terminal/output.ts')).printError(error);
  return process.exit(78);
});
const dataDir = named ?? (argv.includes('--shutdown') ? defaultDataDir() : homeDataDir());

if (argv.includes('--after-stop')) {
  const { afterStop } = await import('#boot/service-manager.ts');
  const { createBootLog } = await import('#boot/log.ts');
  process.exit(afterStop(dataDir, createBootLog()));
}

if (argv.includes('--shutdown')) {
  const { shutDown } = await import('#boot/shutdown.ts');
  process.exit(await shutDown(dataDir, (line) => process.stderr.write(`task-org-peer: ${line}\n`)));
}

const agentArgs = argv.filter(
  (a, i) => a !== '--data-dir' && !a.startsWith('--data-dir=') && argv[i - 1] !== '--data-dir',
);
process.exitCode = await runBoot([
  '--data-dir',
  dataDir,
  '--agent-node-arg',
  // V8 keeps the pages of a young generation that has once been large: 20 MB of an idle agent.
  '--max-semi-space-size=2',
  '--',
  '--data-dir',
  dataDir,
  ...agentArgs,
]);
process.exit();

import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { expandDataDir } from '#adapters/host/text-file.ts';
import { homeDataDir } from '#client/local-peer.ts';

/** The one setting that the supervisor needs too. Undefined for the default. */
export async function namedDataDir(argv: readonly string[], env: NodeJS.ProcessEnv): Promise<string | undefined> {
  const at = argv.findIndex((a) => a === '--data-dir' || a.startsWith('--data-dir='));
  const flag = at === -1 ? undefined : argv[at]?.includes('=') ? argv[at]?.slice('--data-dir='.length) : argv[at + 1];
  const named = flag || env.TASKORG_DATA_DIR;
  if (named) return resolve(expandDataDir(named));
  // The parser would stay in the supervisor's memory, so it is loaded only if it may find something.
  if (!argv.some((arg) => /^--config|^(--set=)?dataDir=/.test(arg))) return undefined;
  const { loadSettings } = await import('#agent/settings.ts');
  const { settings, dataDir } = loadSettings(
    argv.filter((arg) => arg !== '--shutdown' && arg !== '--after-stop'),
    env,
  );
  if (settings.dataDir === '') return undefined;
  // Version 0.1 ignored this setting. An upgraded peer must not start empty while its data is in the default place.
  const hasPeer = (dir: string): boolean => existsSync(join(dir, 'identity.key'));
  if (hasPeer(dataDir) || !hasPeer(homeDataDir())) return dataDir;
  process.stderr.write(
    `task-org-peer: using ${homeDataDir()}, which holds a peer, instead of dataDir ${dataDir}; move it there, or pass --data-dir\n`,
  );
  return homeDataDir();
}

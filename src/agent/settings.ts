import { existsSync } from 'node:fs';
import { homedir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { serviceConfigFile } from '#client/local-peer.ts';
import { type ConfigOrigin, resolveConfig } from '#model/config.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import { TaskOrgError } from '#model/errors.ts';
import { expandDataDir, expandHome, readTextFile } from '#adapters/host/text-file.ts';

/**
 * `1`: this machine takes every lease of an exclusive replica for valid for an hour, so that neither agent nor boot nor guard ends
 * it when it expires. Two replicas of one exclusive task may then run. No setting, on purpose, and in no help: only the
 * campaign sets it, to show that its witness sees such replicas (test/campaign).
 */
export const NO_ENFORCEMENT = 'TASKORG_UNSAFE_NO_ENFORCEMENT';

/** Defined by the bundler. Only a test build honours NO_ENFORCEMENT. */
declare const TEST_BUILD: boolean | undefined;
const isTestBuild = (): boolean => typeof TEST_BUILD !== 'undefined' && TEST_BUILD;

/** Environment names that other programs of task-org read. */
const OTHER_ENV = [
  'TASKORG_HOST',
  'TASKORG_TOKEN',
  'TASKORG_CA_FILE',
  'TASKORG_CONTEXT',
  'TASKORG_TEST_DOCKER',
  'TASKORG_TEST_SOAK',
  'TASKORG_TEST_VOLUME_DEFECT',
  'TASKORG_NODE_ARGS',
  NO_ENFORCEMENT,
];

export interface LoadedSettings {
  readonly settings: PeerSettings;
  readonly origins: Readonly<Record<string, ConfigOrigin>>;
  /** Valid settings that probably do not mean what their author meant. */
  readonly warnings: readonly string[];
  readonly dataDir: string;
  readonly configFile?: string;
  /** False only in proofs: see NO_ENFORCEMENT. */
  readonly enforcesLeases: boolean;
}

export const PEER_USAGE = `Usage: task-org-peer [options]

Runs this machine's peer: the agent and its supervisor. Creates a cluster unless --join is given.

Options:
  --join TOKEN           join token of a cluster (task-org token, on any of its machines); -: read from standard input
  --join-file FILE       read the join token from a file
  --join-address HOST[:PORT]  where to reach a member, tried before the token's addresses; may be repeated
  --cluster-key-file FILE  form one cluster with all machines on the LAN that have the same key
  --data-dir DIR         identity, log and state (default ~/.task-org; TASKORG_DATA_DIR)
  --name NAME            name of this machine in tables (default: its host name)
  --config FILE          settings as YAML or JSON
  --runtime KIND         auto | docker | process | none (default auto)
  --listen MULTIADDR     address to listen on, may be repeated (default /ip4/0.0.0.0/tcp/7420)
  --announce HOST[:PORT] name or address at which others reach this machine, if it is behind NAT; may be repeated
  --label k=v            label for placement, may be repeated; zone=... spreads voters
  --priority N           rank: the highest healthy voter becomes master
  --witness              votes, runs nothing
  --no-mdns              do not look for peers on the LAN
  --log-level LEVEL      error | warn | info | debug
  --set key=value        any other setting (task-org config show lists them)
  --shutdown             stop the running peer's tasks gracefully, back them up, then stop that peer
  --after-stop           for service managers, cleans up after the peer has exited
  --version, --help

Every setting can also be given in the file, or as TASKORG_NAME in the environment; flags take precedence.

Examples:
  $ task-org-peer                                  first machine
  $ task-org-peer --join torg1_...                 the others
  $ ssh node1 task-org token | task-org-peer --join -
  $ task-org-peer --data-dir /srv/task-org --label zone=attic --runtime docker
`;

/** The other flags of `task-org-peer` never reach the agent. */
export const AGENT_FLAGS = {
  join: { type: 'string' },
  'join-address': { type: 'string', multiple: true },
  'cluster-key-file': { type: 'string' },
  'data-dir': { type: 'string' },
  name: { type: 'string' },
  config: { type: 'string' },
  runtime: { type: 'string' },
  listen: { type: 'string', multiple: true },
  announce: { type: 'string', multiple: true },
  label: { type: 'string', multiple: true },
  priority: { type: 'string' },
  witness: { type: 'boolean' },
  'no-mdns': { type: 'boolean' },
  'log-level': { type: 'string' },
  set: { type: 'string', multiple: true },
} as const;

/** Flags, environment, file, defaults. Throws invalid_input naming every wrong value and where it stands. */
export function loadSettings(
  argv: readonly string[],
  env: Readonly<Record<string, string | undefined>>,
): LoadedSettings {
  const { values } = parse(argv);
  const flags: Record<string, unknown> = {
    join: values.join,
    joinAddress: values['join-address'],
    clusterKeyFile: values['cluster-key-file'],
    dataDir: values['data-dir'],
    name: values.name,
    runtime: values.runtime,
    listen: values.listen,
    announce: values.announce,
    labels: values.label,
    priority: values.priority,
    witness: values.witness,
    mdns: values['no-mdns'] === true ? false : undefined,
    logLevel: values['log-level'],
  };
  for (const pair of values.set ?? []) {
    const eq = pair.indexOf('=');
    if (eq < 1) throw new TaskOrgError('invalid_input', `--set ${pair}: expected key=value`);
    flags[pair.slice(0, eq)] = pair.slice(eq + 1);
  }
  const path =
    (values.config && expandHome(values.config)) ?? (env.TASK_ORG_SERVICE === '1' ? serviceConfigFile() : undefined);
  // The service's own file may be missing.
  const isRead = path !== undefined && (values.config !== undefined || existsSync(path));
  const file = isRead ? { path, text: readConfig(path) } : undefined;
  const resolved = resolveConfig({ flags, env, ...(file ? { file } : {}), otherEnv: OTHER_ENV });
  if (!resolved.ok)
    throw new TaskOrgError('invalid_input', 'the settings are not as expected', {
      details: resolved.issues,
      hint: 'task-org-peer --help lists the flags',
    });
  if (resolved.config.clusterKeyFile !== '' && !resolved.config.mdns)
    throw new TaskOrgError('invalid_input', '--cluster-key-file needs mDNS', {
      hint: 'remove --no-mdns, or join with a token',
    });
  const dataDir = resolve(
    resolved.config.dataDir === '' ? join(homedir(), '.task-org') : expandDataDir(resolved.config.dataDir),
  );
  const { api, clusterKeyFile } = resolved.config;
  return {
    settings: {
      ...resolved.config,
      dataDir: expandDataDir(resolved.config.dataDir),
      clusterKeyFile: expandHome(clusterKeyFile),
      api: { ...api, certFile: expandHome(api.certFile), keyFile: expandHome(api.keyFile) },
    },
    warnings: resolved.warnings,
    origins: resolved.origins,
    dataDir,
    ...(path !== undefined && { configFile: path }),
    enforcesLeases: !isTestBuild() || env[NO_ENFORCEMENT] !== '1',
  };
}

function parse(argv: readonly string[]) {
  try {
    return parseArgs({ args: [...argv], strict: true, allowPositionals: false, options: AGENT_FLAGS });
  } catch (cause) {
    throw new TaskOrgError('invalid_input', (cause as Error).message, {
      cause,
      hint: 'task-org-peer --help lists the flags',
    });
  }
}

function readConfig(path: string): string {
  try {
    return readTextFile(path);
  } catch (cause) {
    const { message } = ((cause as Error).cause ?? cause) as Error;
    throw new TaskOrgError('invalid_input', `cannot read the settings file ${path}: ${message}`, {
      cause,
    });
  }
}

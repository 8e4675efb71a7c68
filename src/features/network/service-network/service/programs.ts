import { findSystemTool } from '#adapters/process/command-path.ts';
import { ShellPool } from './shell-pool.ts';

const TIMEOUT_MS = 20_000;
const DIRECTORIES = [...(process.env.PATH ?? '').split(':').filter(Boolean), '/usr/sbin', '/sbin'];

/** The Debian package of each program. */
const PACKAGES = {
  ip: 'iproute2',
  bridge: 'iproute2',
  ss: 'iproute2',
  tc: 'iproute2',
  nft: 'nftables',
  iptables: 'iptables',
  'iptables-save': 'iptables',
  'ip6tables-save': 'iptables',
  conntrack: 'conntrack',
  nsenter: 'util-linux',
  modprobe: 'kmod',
  arping: 'iputils-arping',
  wg: 'wireguard-tools',
  'wireguard-go': 'wireguard-go',
} as const;
type Program = keyof typeof PACKAGES;

export const PROGRAM_ENV = { PATH: DIRECTORIES.join(':'), LC_ALL: 'C' };
const shells = new ShellPool(PROGRAM_ENV);

export const isInstalled = (program: Program): boolean => findSystemTool(program, PROGRAM_ENV.PATH) !== undefined;

/** Throws an error that says what to do. */
export function requirePrograms(...programs: Program[]): void {
  if (process.platform !== 'linux' || process.geteuid?.() !== 0) throw new Error('run the peer as root on Linux');
  const missing = new Set(programs.filter((program) => !isInstalled(program)).map((program) => PACKAGES[program]));
  if (missing.size > 0) throw new Error(`install ${[...missing].join(', ')}`);
}

/** Never rejects. */
export async function attempt(
  program: Program,
  args: readonly string[],
  input?: string,
): Promise<{ stdout: string; error?: string }> {
  const text = input === undefined ? '' : `${input}\n`;
  const { stdout, stderr, failure } = await shells.run([program, ...args], text, TIMEOUT_MS);
  if (failure === undefined) return { stdout };
  return { stdout, error: `${program}: ${(stderr || failure).trim().replaceAll(/\s+/g, ' ').slice(0, 400)}` };
}

export async function run(program: Program, args: readonly string[], input?: string): Promise<string> {
  const { stdout, error } = await attempt(program, args, input);
  if (error !== undefined) throw new Error(error);
  return stdout;
}

/** Runs every line, also after one has failed. */
export const batch = (program: 'ip' | 'bridge' | 'tc', lines: readonly string[]): Promise<string> =>
  run(program, ['-force', '-batch', '-'], lines.join('\n'));

export const messageOf = (error: unknown): string => (error instanceof Error ? error.message : String(error));

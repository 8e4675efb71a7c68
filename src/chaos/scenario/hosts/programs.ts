import { spawn } from 'node:child_process';
import { closeSync, openSync } from 'node:fs';
import { join } from 'node:path';
import { runCommand } from './command.ts';
import { firstData, tail } from './host-boot.ts';
import { ENTER_SCRIPT, HOME_INSIDE } from './init-script.ts';
import { onlyChild, signalPid } from './processes.ts';
import { LAB_PATH } from './requirements.ts';
import type { ExecOptions, ExecResult, HostProcess, SpawnOptions } from './types.ts';
import { HostLabError, type LabHosts } from './types.ts';

/** Runs programs inside hosts: to their end, or in the background. */
export class LabPrograms {
  readonly #lab: LabHosts;
  readonly #procsFiles: (host: number) => readonly string[];

  /** `procsFiles`: where a program's pid is written, so that it counts as the host's. */
  constructor(lab: LabHosts, procsFiles: (host: number) => readonly string[]) {
    this.#lab = lab;
    this.#procsFiles = procsFiles;
  }

  async exec(host: number, command: readonly string[], options: ExecOptions = {}): Promise<ExecResult> {
    const { cwd, env, ...rest } = options;
    return await runCommand(this.#enter(host, command, cwd), { ...rest, env: { ...this.#environment(host), ...env } });
  }

  async run(host: number, command: readonly string[], options: ExecOptions = {}): Promise<string> {
    const result = await this.exec(host, command, options);
    if (result.code === 0) return result.stdout;
    throw new HostLabError(
      'failed',
      `${this.#lab.hostname(host)}: \`${command.join(' ')}\` ended with ${result.code}: ${(result.stderr || result.stdout).trim().slice(-2000)}`,
    );
  }

  async spawn(
    host: number,
    name: string,
    command: readonly string[],
    options: SpawnOptions = {},
  ): Promise<HostProcess> {
    const logFile = join(this.#lab.paths(host).log, name);
    const [program = 'sh', ...args] = this.#enter(host, command, options.cwd);
    const log = openSync(logFile, 'a');
    const env = { ...this.#environment(host), ...options.env, TASKORG_SPAWNED: '1' };
    const child = spawn(program, args, { detached: true, stdio: ['ignore', log, log, 'pipe'], env });
    closeSync(log);
    const exited = new Promise<{ code: number | null; signal: NodeJS.Signals | null }>((resolve, reject) => {
      child.on('error', reject);
      child.on('exit', (code, signal) => resolve({ code, signal }));
    });
    exited.catch(() => {});
    await Promise.race([firstData(child.stdio[3] as NodeJS.ReadableStream), exited]);
    const pid = child.pid === undefined ? undefined : onlyChild(child.pid);
    if (pid === undefined) {
      const end = await exited;
      throw new HostLabError(
        'failed',
        `${this.#lab.hostname(host)}: \`${command.join(' ')}\` did not start (${end.code ?? end.signal}); see ${logFile}: ${tail(logFile)}`,
      );
    }
    child.unref();
    return { host, name, pid, logFile, exited, kill: (signal = 'SIGTERM') => void signalPid(pid, signal) };
  }

  /** The command by which this machine runs `command` inside the host. */
  #enter(host: number, command: readonly string[], cwd: string | undefined): string[] {
    const pid = this.#lab.initPid(host);
    return ['sh', '-c', ENTER_SCRIPT, String(pid), ...this.#procsFiles(host), '--', cwd ?? process.cwd(), ...command];
  }

  #environment(host: number): NodeJS.ProcessEnv {
    const { DOCKER_HOST: _outside, ...env } = process.env;
    return {
      // Lab hosts have no route to a public registry.
      TASKORG_IMAGES_REGISTRY: 'never',
      ...env,
      PATH: LAB_PATH,
      HOME: HOME_INSIDE,
      HOSTNAME: this.#lab.hostname(host),
      HOST_ADDRESS: this.#lab.address(host),
    };
  }
}

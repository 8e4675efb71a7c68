import { dirname, join, resolve } from 'node:path';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { type Files, writeFiles } from '#test/fixtures/git-server.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';

/** Prints the microseconds that its arguments took, which leaves out the way into the host. */
// biome-ignore lint/suspicious/noTemplateCurlyInString: shell syntax
const TIMER = 'start=${EPOCHREALTIME/[.,]/}; "$@" >&2 </dev/null || exit; echo $((${EPOCHREALTIME/[.,]/} - start))';

/** Runs the commands of task-org and of Docker Compose on the first host, as its owner would. */
export class OwnerShell {
  readonly taskOrg: readonly string[];
  readonly dockerCompose = [requireTool('docker-compose', 'docker-compose')];
  readonly #lab: HostLab;

  constructor(lab: HostLab) {
    this.#lab = lab;
    const program = resolve(dirname(peerProgram()), 'task-org.js');
    this.taskOrg = [process.execPath, '--', program, '--data-dir', `${lab.homeInside}/task-org`];
  }

  /** Writes a folder into the home directory, and returns its path on the host. */
  folder(name: string, files: Files): string {
    writeFiles(join(this.#lab.paths(1).home, name), files);
    return `${this.#lab.homeInside}/${name}`;
  }

  run(command: readonly string[], cwd = this.#lab.homeInside): Promise<string> {
    return this.#lab.run(1, command, { cwd, input: '', timeoutMs: 120_000 });
  }

  /** Milliseconds. Throws if the command fails. */
  async time(command: readonly string[], cwd?: string): Promise<number> {
    return Number(await this.run(['bash', '-c', TIMER, 'bash', ...command], cwd)) / 1000;
  }
}

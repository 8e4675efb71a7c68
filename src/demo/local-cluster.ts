import { type ChildProcess, spawn } from 'node:child_process';
import { closeSync, openSync } from 'node:fs';
import { mkdtemp, rm } from 'node:fs/promises';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Fleet, nodeName } from '../chaos/scenario/fleet.ts';
import { apiSocket, peerProgram } from '../chaos/scenario/peer-command.ts';
import { killPeer, STAGE_MARK } from '../chaos/scenario/processes-of-peer.ts';
import { TaskOrgClient } from '../entry/index.ts';

export type Print = (line: string) => void;

export const seconds = (ms: number): string => `${(ms / 1000).toFixed(1)} s`;

/** Peers on this machine's loopback, with their files in one temporary directory. */
export class LocalCluster {
  /** Where the peers' files and logs are; empty before there are any. */
  dir = '';
  readonly fleet = new Fleet({
    socketPath: (node) => apiSocket(this.#dataDir(node)),
    launch: (node, { token }) => this.#launch(node, token),
  });
  readonly #children = new Map<number, ChildProcess>();
  readonly #ports = new Map<number, number>();
  #flagsOf: (node: number) => readonly string[] = () => [];
  #isStopped = false;

  async form(peers: number, flagsOf: (node: number) => readonly string[], print: Print): Promise<void> {
    this.#flagsOf = flagsOf;
    this.dir = await mkdtemp(join(tmpdir(), 'task-org-demo-'));
    const from = performance.now();
    await this.fleet.form({ peers, joining: 0, witnesses: 0, runtime: 'process', seed: 'demo' });
    const master = await this.fleet.master();
    print(`${peers} peers found each other and elected node${master} master in ${seconds(performance.now() - from)}.`);
  }

  client(node: number): TaskOrgClient {
    return new TaskOrgClient({ hosts: [`unix:${apiSocket(this.#dataDir(node))}`] });
  }

  /** Kills the peer and every process that it started. */
  async kill(node: number): Promise<void> {
    await killPeer(this.#children.get(node)?.pid, this.#dataDir(node));
    this.#children.delete(node);
  }

  /** Says how to use the cluster through this peer. */
  async invite(node: number, commands: readonly string[], print: Print): Promise<void> {
    const { url } = await this.client(node).json<{ url: string }>('POST', '/v1/sign-in-links', {});
    print('');
    print(`See it in your browser: ${url}`);
    print('The cluster stays open. In another terminal:');
    print(`  export TASKORG_HOST=unix:${apiSocket(this.#dataDir(node))}`);
    for (const command of commands) print(`  npx task-org ${command}`);
    print('Ctrl-C ends it.');
  }

  async stop(keepFiles: boolean): Promise<void> {
    this.#isStopped = true;
    this.fleet.close();
    for (const node of [...this.#children.keys()]) await this.kill(node);
    if (this.dir !== '' && !keepFiles) await rm(this.dir, { recursive: true, force: true });
  }

  #dataDir(node: number): string {
    return join(this.dir, nodeName(node));
  }

  async #launch(node: number, token: string | undefined): Promise<void> {
    const port = this.#ports.get(node) ?? (await freePort());
    if (this.#isStopped) throw new Error('the demo has ended');
    this.#ports.set(node, port);
    const log = openSync(join(this.dir, `${nodeName(node)}.log`), 'a');
    const args = [
      ...[peerProgram(), '--data-dir', this.#dataDir(node), '--name', nodeName(node)],
      ...['--listen', `/ip4/127.0.0.1/tcp/${port}`, '--no-mdns', ...this.#flagsOf(node)],
      ...(token === undefined ? [] : ['--join', token]),
    ];
    const child = spawn(process.execPath, args, {
      detached: true,
      stdio: ['ignore', log, log],
      env: { ...process.env, TASKORG_IMAGES_REGISTRY: 'never', [STAGE_MARK]: this.#dataDir(node) },
    });
    closeSync(log);
    child.unref();
    this.#children.set(node, child);
  }
}

export function freePort(): Promise<number> {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once('error', reject);
    server.listen(0, '127.0.0.1', () => {
      const address = server.address();
      server.close(() =>
        typeof address === 'object' && address ? resolve(address.port) : reject(new Error('no free port')),
      );
    });
  });
}

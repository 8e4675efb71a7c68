import { execFileSync, spawn } from 'node:child_process';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import { existsSync, mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';
import { freePeerPort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

/** Each secret, with the place where it was planted. */
const secrets = new Map<string, string>();
function marker(place: string): string {
  const value = `m${randomBytes(9).toString('hex')}`;
  secrets.set(value, place);
  return value;
}

let cluster: TestCluster;
/** A webhook's receiver. It refuses, and quotes the request. */
const server = createServer(({ url }, response) => response.writeHead(403).end(url));

beforeAll(async () => {
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  cluster = new TestCluster({ ...PATIENT_LEASES, PEER_PASSWORD: marker("the peer's environment") });
  for (const node of [1, 2, 3])
    cluster.extras.set(node, { args: ['--log-level', 'debug', '--label', `key=${marker("a machine's label")}`] });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
}, 120_000);
afterAll(async () => {
  server.close();
  await cluster?.dispose();
});

async function ok(args: readonly string[], input = ''): Promise<string> {
  const ran = await cluster.cli(1, args, input);
  expect(ran, ran.stderr).toMatchObject({ code: 0 });
  return ran.stdout;
}

/** Hex, and base64 at each of its three alignments. */
const encodings = (secret: string): string[] => [
  secret,
  Buffer.from(secret).toString('hex'),
  ...[0, 1, 2].flatMap((skipped) =>
    (['base64', 'base64url'] as const).map((kind) => Buffer.from(secret.slice(skipped)).toString(kind).slice(0, -4)),
  ),
];

/** Writes a bundle on node1, checks it for every secret, and returns a reader of its files. */
async function bundle() {
  const dir = mkdtempSync(join(cluster.dir, 'bundle-'));
  const file = join(dir, 'report.tar.gz');
  const ran = await cluster.cli(1, ['doctor', '--bundle', file]);
  expect(ran, ran.stderr).toMatchObject({ code: 0 });
  expect(statSync(file).mode & 0o777).toBe(0o600);
  const all = execFileSync('gzip', ['-dc', file], { encoding: 'utf8', maxBuffer: Infinity });
  expect([...secrets].filter(([secret]) => encodings(secret).some((text) => all.includes(text)))).toEqual([]);
  execFileSync('tar', ['-xzf', file, '-C', dir]);
  const root = join(dir, 'task-org-bundle');
  const text = (name: string): string => readFileSync(join(root, name), 'utf8');
  const json = (name: string) => JSON.parse(text(`${name}.json`));
  return { text, json, machines: () => readdirSync(join(root, 'machines')) };
}

/** Its server is gone afterwards, so that its runs fail. */
async function addOffsiteTarget(): Promise<void> {
  const address = `127.0.0.1:${await freePeerPort()}`;
  const rclone = spawn('rclone', ['serve', 'webdav', '--addr', address, mkdtempSync(join(cluster.dir, 'dav-'))]);
  try {
    await until('the server listens', WAIT_MS, () => fetch(`http://${address}`).then(() => true));
    const [config, keyFile] = [join(cluster.dir, 'rclone.conf'), join(cluster.dir, 'recovery.key')];
    const token = marker('an off-site credential');
    writeFileSync(config, `[dav]\ntype = webdav\nurl = http://${address}\nbearer_token = ${token}\n`);
    await ok(['offsite', 'add', 'cloud', 'rclone:dav:home', '--rclone-config', config, '--key-file', keyFile]);
    secrets.set(readFileSync(keyFile, 'utf8').trim(), 'the recovery key');
  } finally {
    rclone.kill('SIGKILL');
  }
}

it('has the state of every machine, and none of the secrets', { timeout: 120_000 }, async () => {
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  await ok(['secret', 'create', 'key', '--label', `a=${marker("a secret's label")}`], marker('a secret'));
  await ok(['secret', 'create', 'login', '--registry', 'registry.test'], `me:${marker("a registry's password")}`);
  const { privateKey } = generateKeyPairSync('ed25519');
  const pem = privateKey.export({ type: 'pkcs8', format: 'pem' }).toString();
  await ok(['secret', 'create', 'tls'], pem);
  secrets.set(pem.split('\n')[1] ?? '', 'a private key');
  secrets.set((await ok(['api-token', 'create', 'ci', '--role', 'admin'])).trim(), 'an API token');
  secrets.set((await cluster.call<{ token: string }>(1, 'POST', '/v1/tokens')).token, 'a join token');
  const { spawnargs } = cluster.peer(2).child;
  secrets.set(spawnargs[spawnargs.indexOf('--join') + 1] ?? '', "a peer's join token");
  const stored = JSON.parse(readFileSync(join(cluster.dataDir(1), 'cluster.json'), 'utf8')) as { secrets: string[] };
  for (const secret of stored.secrets) secrets.set(secret, 'the cluster secret');
  await cluster.call(1, 'PUT', '/v1/settings/user.password', { value: marker("a user's setting") });
  await ok(['webhook', 'add', 'pager', `${url}/${marker("a webhook's path")}?key=${marker("a webhook's query")}`]);
  await ok(['webhook', 'add', '--format', 'ping', 'alive', `${url}/${marker("a ping's path")}`]);
  if (!lacks('program:rclone')) await addOffsiteTarget();

  await cluster.fleet.submit(
    sleeper('web', {
      command: ['sh', '-c', 'echo $KEY $OUT; exec sleep 100000', marker('an argument')],
      env: { OUT: marker("a task's log"), PASSWORD: marker('an environment value') },
      labels: { auth: marker("a task's label") },
      secrets: [{ source: 'key', env: 'KEY' }],
    }),
  );
  const output = marker("a health check's output");
  const healthCheck = { command: ['sh', '-c', `echo ${output}; exit 1`], interval: '200ms', retries: 1 };
  await cluster.fleet.submit(sleeper('sick', { healthCheck }));
  const [program, lastWords] = [marker('a command that does not exist'), marker("a failed task's output")];
  await cluster.fleet.submit(sleeper('typo', { command: [program] }));
  await cluster.fleet.submit(sleeper('crash', { command: ['sh', '-c', `echo ${lastWords}; exit 3`] }));
  await cluster.untilRunning(1, 'web');
  for (const [task, quoted] of Object.entries({ sick: output, typo: program, crash: lastWords }))
    await until(`why ${task} quotes a secret`, WAIT_MS, async () =>
      JSON.stringify(await cluster.call(1, 'GET', `/v1/tasks/${task}/why`)).includes(quoted),
    );
  // As a peer in the background writes it.
  const crash = `TypeError: ${marker('a crash')}\n    at run (file:///opt/task-org/dist/agent.js:12:34)\n`;
  for (const node of [1, 2, 3]) writeFileSync(join(cluster.dataDir(node), 'peer.log'), cluster.peer(node).text + crash);

  const { text, json, machines } = await bundle();
  expect(json('bundle')).toMatchObject({ nodejs: process.version, missing: [] });
  expect(json('doctor')).toContainEqual(
    expect.objectContaining({ check: 'ports', detail: 'the peer is listening, and every member is alive' }),
  );
  expect(json('status')).toMatchObject({ hasQuorum: true, machines: { alive: 3 } });
  expect(json('nodes')).toHaveLength(3);
  expect(json('tasks')).toContainEqual(expect.objectContaining({ name: 'web', state: 'running' }));
  expect(text('why.json')).toContain('exited with code 3');
  expect(text('events.json')).toContain('task web accepted');
  expect(machines()).toEqual(['node1', 'node2', 'node3']);
  for (const name of machines()) {
    expect(json(`machines/${name}/view`).view.members).toHaveLength(3);
    expect(json(`machines/${name}/settings`)).toContainEqual({ key: 'name', value: name, origin: 'flag' });
    expect(text(`machines/${name}/metrics.txt`)).toContain('taskorg_peers 3');
    expect(text(`machines/${name}/peer.log`)).toMatch(/"msg":"peer is up".*TypeError.*agent\.js:12:34/s);
  }
});

it("gives a machine's diagnostics only to an admin", async () => {
  const host = /http:\/\/127\.0\.0\.1:\d+/.exec(cluster.peer(1).text)?.[0] ?? '';
  const ask = async (name: string, ...options: string[]): Promise<unknown> => {
    const token = (await ok(['api-token', 'create', name, ...options])).trim();
    return await new ApiClient({ host, token }).get('/v1/nodes/node2/diagnostics');
  };
  await expect(ask('boss', '--role', 'admin')).resolves.toHaveProperty('metrics');
  await expect(ask('operator', '--role', 'operator')).rejects.toMatchObject({ code: 'forbidden' });
  await expect(ask('limited', '--role', 'operator', '--stack', 'shop')).rejects.toMatchObject({ code: 'forbidden' });
});

it('overwrites no file, and says why it cannot write one', async () => {
  const file = join(cluster.dir, 'mine');
  writeFileSync(file, 'mine');
  expect((await cluster.cli(1, ['doctor', '--bundle', file])).stderr).toContain(`${file} exists`);
  expect(readFileSync(file, 'utf8')).toBe('mine');
  const nowhere = join(cluster.dir, 'absent', 'report.tar.gz');
  const ran = await cluster.cli(1, ['doctor', '--bundle', nowhere]);
  expect(ran).toMatchObject({ code: 1, stderr: expect.stringContaining(`cannot write ${nowhere}`) });
  expect(existsSync(nowhere)).toBe(false);
});

it.skipIf(lacks('soak'))('does not wait for ever for an agent that hangs', { timeout: 120_000 }, async () => {
  for (const [node, name] of [
    [2, 'machines/node2'],
    [1, 'cluster'],
  ] as const) {
    const pid = cluster.agentPid(node);
    process.kill(pid, 'SIGSTOP');
    // The supervisor would replace the agent.
    cluster.peer(node).child.kill('SIGSTOP');
    const { json } = await bundle().finally(() => {
      process.kill(pid, 'SIGCONT');
      cluster.peer(node).child.kill('SIGCONT');
    });
    expect(json('bundle').missing).toContainEqual({ name, reason: expect.any(String) });
  }
});

it('works without a majority, and without a peer', { timeout: 120_000 }, async () => {
  await Promise.all([cluster.kill(2), cluster.kill(3)]);
  await until('the majority is lost', WAIT_MS, async () => !(await cluster.cluster(1)).quorum.ok);
  const alone = await bundle();
  expect(alone.machines()).toEqual(['node1']);
  expect(alone.json('status').hasQuorum).toBe(false);
  expect(alone.json('why')).toHaveLength(4);
  for (const name of ['machines/node2', 'machines/node3'])
    expect(alone.json('bundle').missing).toContainEqual({ name, reason: expect.stringMatching(/connect|answer/) });

  await cluster.kill(1);
  const down = await bundle();
  expect(down.text('bundle.json')).toMatch(/does not answer|no peer is running/);
  expect(down.text('doctor.json')).toContain('"check": "disk"');
  expect(down.text('peer.log')).toContain('peer is up');
});

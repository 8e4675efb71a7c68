import { cpSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, DEFAULT_IMAGE_STORE, type HostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// examples/deploy-from-ci on a runner that has Docker and no peer, against a cluster of two. The tests build on each other.

const RUNNER = 3;
const WAIT_MS = 60_000;
const CLI = new URL('../../dist/task-org.js', import.meta.url).pathname;

describe.skipIf(lacks('soak', 'lab'))('deploying from CI with a limited token', { timeout: 180_000 }, () => {
  let lab: HostLab;
  let fleet: Fleet;
  const secrets = { DEPLOY_TOKEN: '', DEPLOY_CA: '' };
  const write = (name: string, text: string): void =>
    writeFileSync(join(lab.paths(RUNNER).home, name), text, { mode: 0o755 });
  const admin = (...args: string[]) =>
    lab.run(1, [process.execPath, CLI, ...args], { env: { TASKORG_DATA_DIR: join(lab.homeInside, 'task-org') } });
  const url = (peer: number): string => `https://${lab.address(peer)}:7443`;
  const onRunner = (script: string, peer = 1) =>
    lab.exec(RUNNER, ['sh', '-ec', `cd ${lab.homeInside}/shop; PATH=${lab.homeInside}:$PATH; ${script}`], {
      env: { ...secrets, DEPLOY_URL: url(peer) },
      timeoutMs: 150_000,
    });
  async function succeed(script: string, peer = 1): Promise<string> {
    const { code, stdout, stderr } = await onRunner(script, peer);
    expect(code, `${script}: ${stderr}`).toBe(0);
    return stdout;
  }
  const taskOrg = (args: string) =>
    `printf '%s\\n' "$DEPLOY_CA" > ../ca.pem; TASKORG_TOKEN=$DEPLOY_TOKEN TASKORG_CA_FILE=../ca.pem task-org --host $DEPLOY_URL ${args}`;
  const serves = (text: string) =>
    until(`the page says ${text}`, WAIT_MS, async () =>
      (await lab.exec(RUNNER, ['curl', '-sm', '2', `http://${lab.address(2)}:8080/`])).stdout.includes(text),
    );

  beforeAll(async () => {
    lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'tocit'),
      prefix: 'tocit',
      subnet: '10.158.7.0/24',
      docker: true,
      // Docker Desktop's store, whose archives differ from those of the first peer's.
      imageStore: (host) => (host !== 1 ? DEFAULT_IMAGE_STORE : 'overlay2'),
    });
    fleet = fleetOnHosts(lab);
    await lab.up();
    const spawn = lab.spawn.bind(lab);
    lab.spawn = (host, name, command, options) =>
      spawn(host, name, ['env', `TASKORG_API_LISTEN=${lab.address(host)}:7443`, ...command], options);
    await fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await lab.loadImage(RUNNER, busyboxImage());
    await lab.run(RUNNER, ['docker', 'tag', BUSYBOX_IMAGE, 'busybox']);
    cpSync(new URL('../../examples/deploy-from-ci', import.meta.url), join(lab.paths(RUNNER).home, 'shop'), {
      recursive: true,
    });
    write('task-org', `#!/bin/sh\nexec ${process.execPath} ${CLI} "$@"\n`);
    const token = await until('a limited token', WAIT_MS, () =>
      admin('api-token', 'create', 'ci', '--role', 'operator', '--stack', 'shop').catch(() => undefined),
    );
    secrets.DEPLOY_TOKEN = token.trim();
    secrets.DEPLOY_CA = await admin('ca');
  }, 240_000);
  afterAll(async () => {
    fleet?.close();
    await lab?.down();
  }, 120_000);

  it('builds on the runner and deploys without a registry', async () => {
    await succeed('./deploy.sh');
    await serves('Deployed from CI');
    expect(await succeed('./deploy.sh')).toContain('shop-web unchanged');
  });

  it('deploys a new build, an earlier one through another peer, and rolls back', async () => {
    await succeed('cp index.html ../first.html; echo second > index.html; ./deploy.sh');
    await serves('second');
    await succeed('cp ../first.html index.html; ./deploy.sh', 2);
    await serves('Deployed from CI');
    await succeed(taskOrg('rollback shop-web'));
    await serves('second');
  });

  it('delivers project files, secrets and shared volumes, and runs the daily commands', async () => {
    const service = { build: '.', volumes: ['data:/data', './index.html:/page:ro'], secrets: ['key'] };
    const file = { services: { a: service, b: service }, volumes: { data: {} }, secrets: { key: { file: 'key' } } };
    write('shop/compose.override.yaml', JSON.stringify(file));
    await succeed('echo swordfish > key; ./deploy.sh');
    await succeed('./deploy.sh exec -T a sh -c "cat /run/secrets/key /page > /data/seen"');
    expect(await succeed('./deploy.sh run --rm b cat /data/seen')).toMatch(/swordfish\n.*Deployed from CI/);
    expect(await succeed('./deploy.sh ps')).toContain('shop-b');
    expect(await succeed('./deploy.sh logs web')).toContain('response:200');
    await succeed('for verb in restart top images ls stop; do ./deploy.sh $verb; done');
    expect(await succeed('./deploy.sh run --rm a cat /data/seen')).toContain('swordfish');
    await succeed('./deploy.sh down');
    await succeed('./deploy.sh');
    expect(await succeed('./deploy.sh exec -T b cat /data/seen')).toContain('swordfish');
    await succeed('./deploy.sh down -v -y');
  });

  it("refuses host access and others' tags before it builds", async () => {
    for (const [web, text] of [
      [{ privileged: true }, 'privileged of shop-web'],
      [{ image: 'postgres:17' }, 'postgres:17 is not reserved'],
    ] as const) {
      write('shop/compose.override.yaml', JSON.stringify({ services: { web } }));
      const { code, stderr } = await onRunner('./deploy.sh');
      expect(code).not.toBe(0);
      expect(stderr).toContain(text);
      expect(stderr).not.toContain('building');
    }
  });

  it('ignores the tags in an archive, and refuses one that is damaged', async () => {
    const put = (source: string, tag: string) =>
      succeed(
        `${source} | curl -sS --cacert ../ca.pem -H "Authorization: Bearer $DEPLOY_TOKEN" -H 'Content-Type: application/x-tar' -T - "$DEPLOY_URL/v1/images/archive?image=${tag}"`,
      );
    expect(await put(`docker save ${BUSYBOX_IMAGE}`, 'shop-tool')).toBe('{"warnings":[]}');
    for (const source of ['docker save busybox | head -c 100000', 'yes | head -c 5000000'])
      expect(await put(source, 'shop-broken')).toContain('expected the output of docker save');
    const tags = await lab.run(1, ['docker', 'images', '--format', '{{.Repository}}']);
    expect(tags).toContain('shop-tool');
    expect(tags).not.toMatch(/busybox|shop-broken/);
  });
});

import { writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { createImageCatalog } from '#adapters/docker/images/image-catalog.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { createRegistryDigests } from '#features/applications/images/service/registry-digests.ts';
import { monoMs } from '#model/ids.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const REGISTRY = '127.0.0.1:5000';
const WAIT_MS = 60_000;

it.skipIf(lacks('lab', 'newer-engine', 'program:docker-registry'))(
  "tells a local build from a pulled image in containerd's store",
  { timeout: 180_000 },
  async () => {
    const prefix = 'todigt';
    const dir = join(tmpdir(), prefix);
    const lab = createHostLab({
      hosts: 1,
      dir,
      prefix,
      subnet: '10.167.0.0/24',
      docker: true,
      imageStore: 'containerd',
    });
    onTestFinished(() => lab.down());
    await lab.up();
    await lab.loadImage(1, busyboxImage());
    const docker = (...args: string[]) => lab.run(1, ['docker', ...args]);
    const storage = { filesystem: { rootdirectory: join(lab.homeInside, 'registry') } };
    const settings = { version: '0.1', storage, http: { addr: REGISTRY } };
    writeFileSync(join(lab.paths(1).home, 'registry.yml'), JSON.stringify(settings));
    await lab.spawn(1, 'registry', ['docker-registry', 'serve', join(lab.homeInside, 'registry.yml')]);
    const [pulled, built] = [`${REGISTRY}/app:pulled`, `${REGISTRY}/app:built`];
    await docker('create', '--name', 'base', BUSYBOX_IMAGE, 'true');
    await docker('commit', '--change', 'ENV VERSION=1', 'base', pulled);
    await docker('commit', '--change', 'ENV VERSION=2', 'base', built);
    await until('it is pushed', WAIT_MS, async () => (await lab.exec(1, ['docker', 'push', pulled])).code === 0);
    await docker('rmi', pulled);
    await docker('pull', pulled);

    const catalog = createImageCatalog(lab.socketPath(1));
    const digests = createRegistryDigests({ catalog, mayPull: true, clock: { mono: () => monoMs(0) } });
    const signal = AbortSignal.timeout(WAIT_MS);
    expect((await catalog.identify(built, signal))?.repoDigest).toBeDefined();
    expect(await digests.identify(built, signal)).not.toHaveProperty('repoDigest');
    await expect.poll(async () => (await digests.identify(pulled, signal))?.repoDigest).toContain(`${REGISTRY}/app@`);
  },
);

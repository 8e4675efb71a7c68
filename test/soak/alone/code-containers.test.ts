import { execFileSync } from 'node:child_process';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '#test/fixtures/cluster.ts';
import {
  codeClient,
  expectCases,
  expectCpuLimit,
  expectLimits,
  expectOutputFiles,
  expectRealLimits,
  expectStatuses,
  GARBAGE,
  PROGRAMS,
  script,
} from '#test/fixtures/code-runs.ts';
import { privateEngine, type TestEngine } from '#test/fixtures/docker-engine.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const IMAGE = 'taskorg/toolchain:1';

/** An image of this Debian machine's compilers and Python. No registry is involved. */
const IMPORT_IMAGE = `
programs=$(for name in sh tar sleep cat df head seq id grep ln mkdir mkfifo gcc g++ as ld python3; do echo /usr/bin/$name; done)
programs="$programs $(gcc -print-prog-name=cc1) $(gcc -print-prog-name=cc1plus)"
{
  echo "$programs" | xargs -n1
  ldd $programs | grep -o '/[^ ]*\\.so[^ ]*'
  dpkg -L libc6 libc6-dev | grep -E '/include/.*\\.h$|crt.\\.o$|/lib(c|m|mvec)(\\.so|_nonshared)|/ld-'
  ls -d /lib/*/libgcc_s.so.1 /lib/*/libstdc++.so.6 /usr/include/c++ /usr/include/*/c++ /usr/lib/python3.*
  ls -d $(dirname $(gcc -print-libgcc-file-name))/{include,*.o,libgcc*,libstdc++.so} $(gcc -print-file-name=liblto_plugin.so)
  echo /bin/sh
} | sort -u | tar ch --ignore-failed-read --exclude='config-3*' -T - 2>/dev/null | docker import - ${IMAGE}`;

const RUNTIMES = 'taskorg/runtimes:1';
/** BusyBox, with this machine's JDK and Node. */
const IMPORT_RUNTIMES = `
jdk=$(dirname $(dirname $(readlink -f /usr/bin/javac)))
root=$(mktemp -d) && mkdir $root/bin && cp $(command -v busybox) $root/bin/
for name in sh tar sleep cat df head grep ln mkdir mkfifo; do ln -s busybox $root/bin/$name; done
ln -s $jdk/bin/java $jdk/bin/javac $root/bin/
tar cf $root/image.tar -C $root bin
{
  ldd /usr/bin/node $jdk/bin/java $jdk/lib/server/libjvm.so | grep -o '/[^ ]*\\.so[^ :]*' | grep -v ^$jdk
  ls -d /usr/bin/node /usr/share/nodejs $jdk/{bin,conf,lib}
} 2>/dev/null | sort -u | tar rhf $root/image.tar --ignore-failed-read -T - 2>/dev/null
docker import $root/image.tar ${RUNTIMES}; rm -r $root`;

describe.skipIf(lacks('soak', 'lab', 'program:g++', 'program:python3', 'program:dpkg'))(
  'compile-and-run in containers',
  () => {
    let engine: TestEngine;
    let cluster: TestCluster;
    const client = () => codeClient(cluster.dataDir(1), { image: IMAGE });
    const dockerEnv = () => ({ DOCKER_HOST: `unix://${engine.socketPath}` });
    const shell = (command: string) =>
      execFileSync('bash', ['-c', command], { env: { ...process.env, ...dockerEnv() }, encoding: 'utf8' });

    beforeAll(async () => {
      engine = await privateEngine(['--bridge=none', '--iptables=false', '--ip-forward=false']);
      shell(IMPORT_IMAGE);
      cluster = new TestCluster();
      cluster.extras.set(1, { args: ['--runtime', 'docker'], env: dockerEnv() });
      await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    });
    afterAll(async () => {
      await cluster?.dispose();
      await engine?.stop();
    });

    it.for(Object.entries(PROGRAMS))('reports how %s programs end', ([, program]) => expectStatuses(client(), program));

    it('enforces and measures limits', async () => {
      await expectLimits(client());
      expect((await client().run(script('true'))).execute?.peakMemoryBytes).toBeGreaterThan(0);
    });

    it('limits CPU time', () => expectCpuLimit(client()));

    it('keeps output files, and nothing that links lead to', () => expectOutputFiles(client()));

    it('judges each case in a container of its own', () => expectCases(client()));

    describe.skipIf(lacks('soak', 'jdk', 'file:/usr/bin/node'))('in an image with BusyBox', () => {
      const busybox = () => codeClient(cluster.dataDir(1), { image: RUNTIMES });
      beforeAll(() => void shell(IMPORT_RUNTIMES));

      it('keeps output files', () => expectOutputFiles(busybox()));

      it.for(Object.entries(GARBAGE))('%s sees its limits', ([, program]) => expectRealLimits(busybox(), program));
    });

    it('retries and then gives up on a missing image', async () => {
      const giveUp = Object.values(PROGRAMS).map(async (program) => {
        const { id } = await client().submit({ ...program, image: 'taskorg/missing:1' });
        expect((await client().when(id, (run) => run.status === 'retrying')).status).toBe('retrying');
        expect(await client().result(id)).toMatchObject({
          status: 'unknown-error',
          message: expect.stringContaining('taskorg/missing'),
        });
      });
      await Promise.all(giveUp);
    });

    it('says what to install where there is no sandbox', async () => {
      await expect(codeClient(cluster.dataDir(1)).submit(script('true'))).rejects.toMatchObject({
        hint: expect.stringContaining('install bubblewrap'),
      });
    });

    it('leaves no container', () => expect(shell('docker ps -aq')).toBe(''));
  },
);

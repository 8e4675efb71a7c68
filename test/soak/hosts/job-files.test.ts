import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import type { JobFileList } from '#features/compute/job-files/schemas.ts';
import type { JobDetail } from '#features/compute/jobs/schemas.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const WAIT_MS = 60_000;
const HOSTS = [1, 2, 3];
const PREFIX = 'tojobf';
/** Adds the wait for new holders, and a job in a container. */
const isThorough = !lacks('soak');

/** 200,000 words of different frequencies, and the result that they must give. */
function sample(): { text: string; expected: string } {
  const words = Array.from({ length: 200_000 }, (_, i) =>
    [...String(((i * i) % 5003) % (1 + (i % 977)))].map((digit) => 'abcdefghij'[Number(digit)]).join(''),
  );
  const counts = [...Map.groupBy(words, (word) => word)].map(([word, all]) => ({ word, count: all.length }));
  counts.sort((a, b) => b.count - a.count || (a.word < b.word ? -1 : 1));
  return {
    text: words.map((word, i) => (i % 10 === 9 ? `${word}.\n` : `${word} `)).join(''),
    expected: counts.map(({ word, count }) => `${count} ${word}\n`).join(''),
  };
}

/** Replaces awk, so that the first attempt of one member writes a wrong result and then waits for the power cut. */
const stallingAwk = (marker: string): string => `#!/bin/sh
if [ $TASKORG_JOB/$TASKORG_ATTEMPT = count.5/1 ]; then echo 1 wrong; touch ${marker}; exec sleep 600; fi
exec /usr/bin/awk "$@"`;

it.skipIf(lacks('lab'))(
  'the word count example survives a power cut, and its result that of its machine',
  { timeout: 300_000 },
  async () => {
    const dir = join(tmpdir(), PREFIX);
    const lab = createHostLab({ hosts: 3, dir, prefix: PREFIX, subnet: '10.139.0.0/24', docker: isThorough });
    const fleet = fleetOnHosts(lab);
    onTestFinished(async () => {
      fleet.close();
      await lab.down();
    }, WAIT_MS);
    await lab.up();
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: '' });

    let via = 1;
    const run = async (...args: string[]): Promise<void> => {
      const { code, stderr } = await cli(['--data-dir', peerDataDir(lab, via), ...args]);
      expect(code, stderr).toBe(0);
    };
    const inspect = (name: string) => fleet.client(via).request<JobDetail>('GET', `/v1/jobs/${name}`);
    async function cutPowerOf(name: string): Promise<number> {
      const victim = Number((await inspect(name)).tasks[0]?.node?.at(-1));
      via = (victim % 3) + 1;
      fleet.setReachable([victim], false);
      await lab.kill(victim);
      return victim;
    }

    // The log directory is visible on every host, and not on a disk that loses power.
    const shared = join(lab.paths(1).log, 'example');
    const { text, expected } = sample();
    cpSync('examples/word-count', shared, { recursive: true });
    writeFileSync(join(shared, 'text.txt'), text);
    mkdirSync(join(shared, 'bin'));
    writeFileSync(join(shared, 'bin', 'awk'), stallingAwk(join(shared, 'stalled')), { mode: 0o755 });
    await run('job', 'submit', '-e', `PATH=${shared}/bin:/usr/bin:/bin`, join(shared, 'jobs.yaml'));
    await until(
      'the array is half done',
      WAIT_MS,
      async () => existsSync(join(shared, 'stalled')) && ((await inspect('count')).counts.succeeded ?? 0) >= 4,
    );

    const first = await cutPowerOf('count.5');
    await run('job', 'wait', 'merge');
    expect((await inspect('count.5')).history).toMatchObject([{ attempt: 1, outcome: 'lost' }]);
    if (isThorough)
      await until('every output has two live holders', WAIT_MS, async () => {
        const { items } = await fleet.client(via).request<JobFileList>('GET', '/v1/jobs/count/files');
        return (
          items.length === 8 &&
          items.every(({ holders }) => holders.filter((name) => name !== `node${first}`).length === 2)
        );
      });
    await lab.start(first);
    await fleet.restart(first);

    const second = await cutPowerOf('merge');
    // This machine was down while the result was stored, so it has to fetch it.
    via = first;
    await run('job', 'download', 'merge', join(dir, 'result'));
    expect(readFileSync(join(dir, 'result', 'words.txt'), 'utf8')).toBe(expected);

    if (!isThorough) return;
    for (const host of HOSTS) if (host !== second) await lab.loadImage(host, busyboxImage());
    const container = [
      '--name',
      'top',
      '--image',
      BUSYBOX_IMAGE,
      '--user',
      '1000',
      '--depends-on',
      'merge',
      '--output',
      'top',
    ];
    await run('job', 'submit', ...container, '--wait', '--', 'sh', '-c', 'head -1 deps/merge/words.txt >top');
    await run('job', 'download', 'top', join(dir, 'result'));
    expect(readFileSync(join(dir, 'result', 'top'), 'utf8')).toBe(`${expected.split('\n')[0]}\n`);
  },
);

import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A client writes while an adopt or an eject fails. The side that runs afterwards must have every number that was acknowledged.

const serverOn = (port: number): string => `mkdir -p /tmp/www/cgi-bin; cd /tmp/www
cat >cgi-bin/add <<'CGI'
#!/bin/sh
echo $$QUERY_STRING >>/data/rows && sync /data/rows && printf '\\r\\n%s\\n' $$QUERY_STRING
CGI
chmod +x cgi-bin/add; exec httpd -f -p ${port}`;

/** Passes only in Docker's own container. */
const ONLY_UNDER_DOCKER = {
  test: 'test -e /dev/shm/original',
  interval: '1s',
  retries: 1000,
};

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:docker-compose'))('a move', { timeout: 300_000 }, () => {
  const prefix = 'tofmove';
  const lab = createHostLab({
    hosts: 1,
    dir: join(tmpdir(), prefix),
    prefix,
    subnet: '10.226.0.0/24',
    docker: true,
  });
  const cluster = new OurCluster(lab, [1]);
  const app = new ExampleApp(lab);
  const sh = (project: string, lines: string): Promise<string> =>
    app.script(1, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside);

  function create(project: string, port: number, fields: object): Promise<string> {
    const command = ['sh', '-c', serverOn(port)];
    const web = {
      image: BUSYBOX_IMAGE,
      command,
      stop_signal: 'SIGKILL',
      volumes: ['data:/data'],
      ...fields,
    };
    const file = JSON.stringify({ services: { web }, volumes: { data: {} } });
    return sh(
      project,
      `cat >compose.yaml <<'END'\n${file}\nEND\ndocker compose up -d; docker compose exec -T web touch /dev/shm/original`,
    );
  }

  /** Returns the command's output and exit code. The file `acknowledged` gets the client's record. */
  function whileWriting(project: string, port: number, command: string): Promise<string> {
    const request = `busybox timeout 2 busybox wget -Y off -qO- "http://127.0.0.1:${port}/cgi-bin/add?$n"`;
    return sh(
      project,
      `(n=$(date +%s)000; until [ -e done ]; do n=$((n + 1)); ${request} || true; sleep 0.2; done) >../${project}.acknowledged 2>/dev/null &
      ${command} 2>&1 && echo 'exit 0' || echo "exit $?"; touch done; wait; rm done`,
    );
  }

  async function expectAllWrites(project: string, compose: string): Promise<void> {
    const acknowledged = (await sh('.', `cat ${project}.acknowledged`)).match(/\d+/g) ?? [];
    const rows = (await sh(project, `${compose} exec -T web cat /data/rows`)).split('\n');
    expect(acknowledged).not.toEqual([]);
    expect(acknowledged.filter((one) => !rows.includes(one))).toEqual([]);
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all([lab.loadImage(1, busyboxImage()), cluster.form()]);
  }, 300_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('is refused if the files differ from the container', async () => {
    await create('edited', 80, { environment: { DATABASE: 'first' } });
    await expect(sh('edited', 'sed -i s/first/second/ compose.yaml; task-org adopt -y')).rejects.toThrow(
      /nothing was changed.*another value for DATABASE/s,
    );
    expect(await sh('edited', 'docker compose exec -T web env')).toContain('DATABASE=first');
  });

  it('goes back to Docker if its port was closed', async () => {
    await create('closed', 80, {
      ports: [{ published: 8001, target: 80, mode: 'host' }],
      healthcheck: ONLY_UNDER_DOCKER,
    });
    const output = await whileWriting('closed', 8001, 'task-org adopt -y --wait-timeout 15s');
    expect(output).toMatch(/is under Docker again.*exit 1/s);
    await expectAllWrites('closed', 'docker compose');
  });

  it("stays in the cluster if clients wrote through the host's network", async () => {
    await create('open', 8002, {
      network_mode: 'host',
      healthcheck: ONLY_UNDER_DOCKER,
    });
    const output = await whileWriting('open', 8002, 'task-org adopt -y --wait-timeout 15s');
    expect(output).toMatch(/It stays there, since clients may have written to web.*exit 1/s);
    await expectAllWrites('open', 'task-org compose');
  });

  it('and stays with Docker if the eject then fails beside it', async () => {
    const broken = JSON.stringify({
      services: {
        broken: { image: BUSYBOX_IMAGE, command: "sh -c 'sleep 1; exit 3'" },
      },
    });
    await sh('open', `cat >/tmp/broken.yaml <<'END'\n${broken}\nEND`);
    const output = await whileWriting('open', 8002, 'task-org eject -y -f compose.yaml -f /tmp/broken.yaml');
    expect(output).toMatch(/exited with code 3.*exit 1/s);
    await expectAllWrites('open', 'docker compose');
  });
});

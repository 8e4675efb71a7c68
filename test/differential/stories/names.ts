import { composeFile, IDLE, type Story, serve, service } from '../story.ts';

const get = (name: string): string => `timeout 3 wget -qO- http://${name}/`;
const check = (test: string) => ({ test, interval: '500ms', retries: 200 });

/** How services find themselves and each other. */
export const names: Story = {
  name: 'names',
  files: {
    'compose.yaml': composeFile(
      {
        db: service(serve('ours'), {
          hostname: 'db',
          container_name: 'the-database',
          networks: { default: { aliases: ['postgres'] } },
          healthcheck: check(`${get('db')} && test -e /tmp/ready`),
        }),
        listener: service(
          `echo listener >/tmp/index.html; httpd -h /tmp -p "$(nslookup -type=a listener | awk '/^Address: / { a = $2 } END { print a }'):80"; ${IDLE}`,
        ),
        gateway: service(IDLE, { networks: ['default', 'back'] }),
        client: service(IDLE, {
          links: ['db:legacy'],
          external_links: ['the-database:old'],
        }),
        hidden: service(serve('hidden'), { networks: ['back'] }),
      },
      { networks: { back: {} } },
    ),
    'missing/compose.yaml': composeFile(
      { app: service(IDLE, { networks: ['nosuch'] }) },
      { networks: { nosuch: { external: true } } },
    ),
    'neighbour/compose.yaml': composeFile({
      db: service(serve('theirs')),
      client: service(IDLE),
    }),
  },
  behaviours: [
    {
      name: 'a service that is not healthy yet is reachable within its project',
      script: `quiet up -d; soon ours inside client '${get('db')}'`,
      prints: 'ours',
    },
    {
      name: "a health check can use the service's own name",
      script: `inside db 'touch /tmp/ready'; quiet up --wait --wait-timeout 40; compose ps db | grep -c '(healthy)'`,
      prints: '1',
    },
    {
      name: 'a service can listen on its own name',
      script: `soon listener inside client '${get('listener')}'`,
      prints: 'listener',
    },
    {
      name: 'aliases, links and container_name resolve',
      script: `inside client '${['postgres', 'legacy', 'the-database'].map(get).join('; ')}' | xargs`,
      prints: 'ours ours ours',
    },
    {
      name: "a link's alias resolves only for the service that has the link",
      script: `inside client '${get('old')}'; inside gateway '${get('legacy')} || echo unknown'`,
      prints: 'ours\nunknown',
    },
    {
      name: 'a missing external network fails up',
      script: 'cd missing; fails compose up -d; compose ps -a -q',
      prints: 'failed',
    },
    {
      name: 'only services that share a network reach each other',
      script: `soon hidden inside gateway '${get('hidden')}'; inside client '${get('hidden')} || echo unreachable'`,
      prints: 'hidden\nunreachable',
    },
    {
      name: 'a hostname does not capture that name in another project',
      script: `inside db hostname; cd neighbour; quiet up -d; soon theirs inside client '${get('db')}'
        inside client '${get('the-database')} || echo unreachable'; cd ..; inside client '${get('db')}'`,
      prints: 'db\ntheirs\nunreachable\nours',
    },
    {
      name: 'down leaves another project running',
      script: 'quiet down; cd neighbour; running; quiet down',
      prints: 'client db',
    },
  ],
};

export const ports: Story = {
  name: 'ports',
  alone: true,
  files: {
    'compose.yaml': composeFile({
      dns: service(serve('dns'), { ports: ['53:80/tcp', '53:53/udp', '5353:5353/udp'] }),
      client: service(IDLE),
    }),
    'taken/compose.yaml': composeFile({ web: service(serve('web'), { ports: ['$ADDRESS:8102:80'] }) }),
  },
  behaviours: [
    {
      name: 'ports 53 and 5353 can be published, and names still resolve',
      script: `quiet up --wait; soon dns fetch 53; soon dns inside client '${get('dns')}'; quiet down`,
      prints: 'dns\ndns',
    },
    {
      name: 'up --wait fails when a program of the machine has the port',
      script: `cd taken; busybox httpd -f -p 8102 >&2 & trap "kill $!" EXIT
        until fetch 8102 >/dev/null; do sleep 0.1; done
        compose up --wait >out 2>&1 || echo failed; cat out >&2; grep -i error out | grep -q 8102 && echo named; quiet down`,
      prints: 'failed\nnamed',
    },
  ],
};

export const namespaces: Story = {
  name: 'namespaces',
  files: {
    'compose.yaml': composeFile({
      vpn: service(`sleep 4242 & touch /dev/shm/mark; ${IDLE}`, { ports: ['8103:80'], ipc: 'shareable' }),
      web: service(serve('behind'), { network_mode: 'service:vpn' }),
      debug: service(IDLE, { pid: 'service:vpn', ipc: 'service:vpn' }),
    }),
  },
  behaviours: [
    {
      name: "network_mode shares another service's loopback and ports",
      script: `quiet up -d; soon behind inside vpn '${get('127.0.0.1')}'; soon behind fetch 8103`,
      prints: 'behind\nbehind',
    },
    {
      name: "pid and ipc share another service's processes and memory",
      script: `soon 1 inside debug 'ps -o args | grep -cx "sleep 4242"'; inside debug 'ls /dev/shm'`,
      prints: '1\nmark',
    },
    {
      name: 'the services follow when the one they share with is recreated',
      script: 'quiet up -d --force-recreate; soon behind fetch 8103; quiet down',
      prints: 'behind',
    },
  ],
};

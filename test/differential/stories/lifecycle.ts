import { composeFile, IDLE, type Story, service } from '../story.ts';

const MARKED = `inside app 'ls /mark 2>/dev/null || echo new container'`;

/** Which commands keep a container, and which replace it. */
export const lifecycle: Story = {
  name: 'lifecycle',
  files: {
    '.env': 'LEVEL=1\n',
    'app.conf': 'old\n',
    'compose.yaml': composeFile(
      {
        app: service(`trap 'echo reloaded' HUP; trap 'exit 3' USR1; echo started; ${IDLE}`, {
          restart: 'on-failure',
          environment: { LEVEL: '$LEVEL' },
          volumes: ['./app.conf:/app.conf:ro', 'data:/data'],
        }),
        stubborn: service('echo started; while :; do sleep 1; done', { stop_grace_period: '10m' }),
      },
      { volumes: { data: {} } },
    ),
  },
  behaviours: [
    {
      name: 'an unchanged up keeps the container',
      script: `quiet up -d; inside app 'touch /mark; echo kept >/data/file'; quiet up -d; ${MARKED}`,
      prints: '/mark',
    },
    {
      name: "restart keeps the container's files and logs, and reads an edited bind",
      script: `echo new >app.conf; quiet restart app; ${MARKED}; inside app 'cat /app.conf'; soon 2 count_logs app started`,
      prints: '/mark\nnew\n2',
    },
    {
      name: 'stop -t overrides the grace period, and a stopped service has logs',
      script: 'quiet stop -t 1; running; count_logs stubborn started',
      prints: '1',
    },
    {
      name: "start keeps the container's files and logs",
      script: `quiet start app; running; ${MARKED}; soon 3 count_logs app started`,
      prints: 'app\n/mark\n3',
    },
    {
      name: "a restart after a crash keeps the container's files",
      script: `inside app 'kill -USR1 1'; soon 4 count_logs app started; soon /mark ${MARKED}`,
      prints: '4\n/mark',
    },
    {
      name: 'kill -s delivers a signal',
      script: 'quiet kill -s HUP app; soon 1 count_logs app reloaded; count_logs app started',
      prints: '1\n4',
    },
    {
      name: 'restart and up --no-recreate ignore a changed file',
      script: `export LEVEL=2; quiet restart app; quiet up -d --no-recreate app; inside app 'echo $LEVEL'; ${MARKED}`,
      prints: '1\n/mark',
    },
    {
      name: 'up replaces a changed service and keeps its volume',
      script: `LEVEL=2 quiet up -d app; inside app 'echo $LEVEL; cat /data/file'; ${MARKED}`,
      prints: '2\nkept\nnew container',
    },
    {
      name: 'up --force-recreate replaces an unchanged service',
      script: `inside app 'touch /mark'; LEVEL=2 quiet up -d --force-recreate app; ${MARKED}`,
      prints: 'new container',
    },
    {
      name: 'kill leaves a service stopped, and rm removes it but not its volume',
      script: `quiet kill app; soon '' running; quiet rm -f; compose ps -a -q; quiet up -d app; inside app 'cat /data/file'`,
      prints: 'kept',
    },
    {
      name: 'down keeps volumes, and down -v deletes them',
      script: `quiet down -t 1; quiet up -d app; inside app 'ls /data'; quiet down -v; quiet up -d app; inside app 'ls /data | wc -l'; quiet down -v`,
      prints: 'file\n0',
    },
  ],
};

export const order: Story = {
  name: 'order',
  files: {
    'compose.yaml': composeFile(
      {
        db: service(`sleep 1; echo db >>/log/order; ${IDLE}`, {
          volumes: ['log:/log'],
          healthcheck: { test: 'grep -q db /log/order', interval: '300ms', retries: 100 },
        }),
        migrate: service('sleep 1; echo migrate >>/log/order', {
          volumes: ['log:/log'],
          depends_on: { db: { condition: 'service_healthy' } },
        }),
        app: service(`echo app >>/log/order; ${IDLE}`, {
          volumes: ['log:/log'],
          depends_on: { migrate: { condition: 'service_completed_successfully' } },
        }),
        worker: service(IDLE, { depends_on: ['db'] }),
        tests: service('echo testing; exit 5', { profiles: ['ci'], restart: 'no' }),
      },
      { volumes: { log: {} } },
    ),
    'smaller.yaml': composeFile({ worker: service(IDLE) }),
  },
  behaviours: [
    {
      name: 'up --no-deps starts only the named service',
      script: 'quiet up -d --no-deps worker; running',
      prints: 'worker',
    },
    {
      name: 'depends_on waits for health and for completion, and a profile stays off',
      script: `quiet up -d; soon 'db migrate app' inside app 'xargs </log/order'; running`,
      prints: 'db migrate app\napp db worker',
    },
    {
      name: 'up --scale adds replicas, and a plain up removes them',
      script: `quiet up -d --scale worker=3 worker; compose ps worker | grep -c worker; compose exec -T --index 3 worker echo third
        quiet up -d worker; soon 1 eval 'compose ps worker | grep -c worker'`,
      prints: '3\nthird\n1',
    },
    {
      name: "up --exit-code-from shows a service's output and returns its exit code",
      script: 'compose up --exit-code-from tests tests >out; echo $?; grep -c testing out',
      prints: '5\n1',
    },
    {
      name: 'orphans stay until --remove-orphans',
      script: `quiet -f smaller.yaml up -d; inside db 'echo alive'; quiet -f smaller.yaml up -d --remove-orphans; soon worker running; quiet down -v`,
      prints: 'alive\nworker',
    },
  ],
};

export const engine: Story = {
  name: 'engine',
  alone: true,
  files: {
    'compose.yaml': composeFile({
      app: service(IDLE, { restart: 'unless-stopped' }),
      plain: service(IDLE),
      finished: service('echo ran'),
    }),
  },
  behaviours: [
    {
      name: 'the engine is restarted',
      script: `quiet up -d; soon 'app plain' running; inside app 'touch /mark'; echo now >/run/restart-engine`,
      prints: 'app plain',
    },
    {
      name: 'a service comes back with its files, and one that had finished stays so',
      script: `soon /mark ${MARKED}; count_logs finished ran; quiet down`,
      prints: '/mark\n1',
    },
  ],
};

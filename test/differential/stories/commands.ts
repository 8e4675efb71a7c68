import { composeFile, IDLE, type Story, serve, service } from '../story.ts';

/** What scripts read from the commands. It uses `docker`, so the containers must run where the commands do. */
export const scripts: Story = {
  name: 'scripts',
  files: {
    '.env': 'LEVEL=1\n',
    'compose.yaml': composeFile({
      db: service(serve('db'), {
        ports: ['8131:80'],
        healthcheck: { test: 'true', interval: '300ms' },
        environment: { LEVEL: '$LEVEL' },
      }),
      app: service(IDLE, { depends_on: ['db'] }),
      job: service('exit 7', { restart: 'no', profiles: ['jobs'] }),
      flaky: service('until [ -e /go ]; do sleep 0.2; done; rm /go; exit 4', { restart: 'always', profiles: ['jobs'] }),
    }),
  },
  behaviours: [
    {
      name: 'ps, stop, kill and rm succeed for a service that is not deployed',
      script:
        'compose ps -q db; echo $?; quiet stop; quiet stop db; quiet kill db; quiet rm -f db; fails compose ps other',
      prints: '0\nfailed',
    },
    {
      name: 'create starts nothing, and start waits for health',
      script: `quiet create; running; quiet start --wait; running`,
      prints: 'app db',
    },
    {
      name: 'ps -q prints an id that docker knows',
      script: `docker exec $(compose ps -q db) cat /tmp/index.html`,
      prints: 'db',
    },
    {
      name: 'ps and ls have the same JSON fields',
      script: `compose ps --format json db | jq -c '[.Name, .Project, .Service, .State, .Health, .ExitCode, .Publishers[0].PublishedPort]'
        compose ls --format json | jq -r '.[] | select(.Name == "scripts") | .Status'`,
      prints: '["scripts-db-1","scripts","db","running","healthy",0,8131]\nrunning(2)',
    },
    {
      name: 'ps fills in a template',
      script: `compose ps --format '{{.Service}}:{{ .State }} {{json .Health}}' | sort; compose ps --format 'table {{.Service}}\\t{{.State}}' app | xargs`,
      prints: 'app:running ""\ndb:running "healthy"\nSERVICE STATE app running',
    },
    {
      name: 'a service that has failed is listed only with -a, and has its exit code',
      script: `compose up -d job >&2; soon 'exited 7' compose ps -a --format '{{.State}} {{.ExitCode}}' job; compose ps -q job; compose ps --services | sort | xargs`,
      prints: 'exited 7\napp db',
    },
    {
      name: 'wait returns at an exit, although the service is restarted',
      script: `quiet up -d flaky; compose wait flaky >&2 & sleep 10; inside flaky 'touch /go'; wait $!; echo $?; quiet rm -sf flaky job`,
      prints: '4',
    },
    {
      name: 'restart leaves a stopped dependency alone, and start starts it',
      script: 'quiet stop; quiet restart app; running; quiet stop; quiet start app; running',
      prints: 'app\napp db',
    },
    {
      name: 'scale starts a stopped service',
      script: 'quiet stop app; quiet scale app=2; compose ps -q app | wc -l; quiet scale app=1',
      prints: '2',
    },
    {
      name: 'config -o writes a file',
      script: 'compose config -o merged.yaml; compose -f merged.yaml config --services | sort | xargs',
      prints: 'app db',
    },
    {
      name: 'up --no-start leaves a service stopped that it replaces',
      script: `LEVEL=2 quiet up --no-start; soon app running; quiet start; inside db 'echo $LEVEL'; quiet down`,
      prints: 'app\n2',
    },
  ],
};

const FILES = `inside app 'ls /own | wc -l'; inside db 'ls /data | wc -l'`;
const DB = service(IDLE, { volumes: ['data:/data'] });

/** Which services and volumes a command acts on. */
export const selection: Story = {
  name: 'selection',
  files: {
    'notes/first': '',
    'compose.yaml': composeFile(
      {
        db: DB,
        app: service(IDLE, { volumes: ['own:/own', './notes:/notes'] }),
        tool: service(IDLE, { volumes: ['cache:/cache'], profiles: ['tools'] }),
      },
      { volumes: { data: {}, own: {}, cache: {} } },
    ),
    'smaller.yaml': composeFile({ db: DB }, { volumes: { data: {} } }),
  },
  behaviours: [
    {
      name: 'stop and start leave the services of other profiles alone',
      script: `quiet --profile tools up -d; inside tool 'touch /cache/file'; quiet stop; running; quiet stop tool; quiet start; running`,
      prints: 'tool\napp db',
    },
    {
      name: "down -v of a service deletes its volume, but neither its bind nor another service's volume",
      script: `inside app 'touch /own/file /notes/second'; inside db 'touch /data/file'; quiet down -v app; running
        quiet up -d; ${FILES}; inside app 'ls /notes' | xargs`,
      prints: 'db\n0\n1\nfirst second',
    },
    {
      name: 'down leaves orphans until --remove-orphans',
      script: `quiet rm -f tool; quiet -f smaller.yaml down; running; quiet -f smaller.yaml down --remove-orphans; running`,
      prints: 'app',
    },
    {
      name: 'down -v keeps the services and the volumes of other profiles',
      script: `quiet --profile tools up -d; quiet down -v; running; quiet rm -sf tool; quiet down -v
        quiet --profile tools up -d; ${FILES}; inside tool 'ls /cache'; quiet --profile tools down -v`,
      prints: 'tool\n0\n0\nfile',
    },
  ],
};

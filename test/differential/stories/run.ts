import { composeFile, IDLE, type Story, serve, service } from '../story.ts';

/** One-off commands and tools beside a service and its data. */
export const run: Story = {
  name: 'run',
  files: {
    'compose.yaml': composeFile(
      {
        db: service(serve('db')),
        app: service(IDLE, {
          depends_on: ['db'],
          environment: { MODE: 'service' },
          ports: ['8104:80'],
          volumes: ['data:/data'],
        }),
        tool: service(`echo tool >>/data/file; ${IDLE}`, { profiles: ['tools'], volumes: ['data:/data'] }),
      },
      { volumes: { data: {} } },
    ),
  },
  behaviours: [
    {
      name: 'run before the first up starts the dependencies and fills the volume',
      script: `compose run --rm -T app sh -c 'echo first >/data/file; until wget -qO- http://db/; do sleep 0.2; done'; running
        quiet up -d; inside app 'touch /mark; cat /data/file'`,
      prints: 'db\ndb\nfirst',
    },
    {
      name: 'run passes standard input, both outputs and the exit code',
      script: `echo piped | compose run --rm -T app sh -c 'cat; echo problem >&2; exit 9' 2>errors; echo $?; grep -x problem errors`,
      prints: 'piped\n9\nproblem',
    },
    {
      name: 'run overrides variables, user, directory and entrypoint',
      script: `compose run --rm -T --no-deps -e MODE=run -u 12 -w /etc --entrypoint sh app -c 'echo $MODE $(id -u) $PWD'`,
      prints: 'run 12 /etc',
    },
    {
      name: 'run has a terminal if the user has one',
      script: `script -qec "compose run --rm app sh -c 'test -t 0 && test -t 1 && exit 4'" /dev/null >&2; echo $?`,
      prints: '4',
    },
    {
      name: "run writes to the running service's volume without restarting it, and --rm leaves nothing",
      script: `quiet run --rm -T app sh -c 'echo second >>/data/file'; inside app 'ls /mark; cat /data/file' | xargs
        soon 2 eval 'compose ps -a -q | wc -l'`,
      prints: '/mark first second\n2',
    },
    {
      name: "run writes to a stopped service's volume and leaves it stopped",
      script: `quiet stop app; quiet run --rm -T app sh -c 'echo third >>/data/file'; running; quiet start app; inside app 'xargs </data/file'`,
      prints: 'db\nfirst second third',
    },
    {
      name: 'a stopped service stays listed while a command uses its volume',
      script: `quiet stop app; mkfifo input; compose run --rm -T app sh -c 'echo reading; cat' <input >out &
        exec 3>input; soon reading cat out; compose ps -a --services --status exited; exec 3>&-; wait; quiet start app`,
      prints: 'reading\napp',
    },
    {
      name: 'a tool that shares the volume starts without a down',
      script: `quiet up -d tool; soon 'first second third tool' inside app 'xargs </data/file'; quiet --profile tools down -v`,
      prints: 'first second third tool',
    },
  ],
};

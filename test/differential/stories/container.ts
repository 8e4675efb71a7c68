import { composeFile, IDLE, IMAGE, type Story, serve, service } from '../story.ts';

/** What a container finds around it, and the commands that only look at it. */
export const container: Story = {
  name: 'container',
  files: {
    '.env': 'GREETING=hello\n',
    'app.env': 'FROM_FILE=file\nOVERRIDDEN=file\n',
    'password.txt': 'sesame',
    'upload/sub/note.txt': 'uploaded\n',
    'compose.yaml': composeFile(
      {
        strict: service(IDLE, {
          user: '1000:1001',
          group_add: ['2000'],
          working_dir: '/data',
          hostname: 'box',
          read_only: true,
          tmpfs: ['/scratch:mode=1777'],
          init: true,
          env_file: 'app.env',
          environment: { OVERRIDDEN: 'service', INTERPOLATED: '$GREETING' },
          extra_hosts: ['printer:192.0.2.7'],
          ulimits: { memlock: { soft: 16384, hard: 32768 } },
          shm_size: '8m',
          secrets: ['password'],
          volumes: ['/etc/localtime:/etc/localtime:ro'],
        }),
        web: service(`echo first; echo second >&2; ${serve('web')}`, {
          ports: ['8101:80'],
          cap_drop: ['CHOWN'],
          sysctls: { 'net.core.somaxconn': '777' },
          configs: [{ source: 'settings', target: '/etc/settings' }],
          volumes: ['data:/data'],
        }),
        done: service('exit 0'),
      },
      {
        volumes: { data: {} },
        secrets: { password: { file: 'password.txt' } },
        configs: { settings: { content: 'level=3' } },
      },
    ),
  },
  behaviours: [
    {
      name: 'a published port answers after up -d',
      script: 'quiet up -d; soon web fetch 8101',
      prints: 'web',
    },
    {
      name: 'environment overrides env_file, and .env is interpolated',
      script: `inside strict 'echo $FROM_FILE $OVERRIDDEN $INTERPOLATED \${GREETING:-unset}'`,
      prints: 'file service hello unset',
    },
    {
      name: 'user, groups, working directory, hostname and init',
      script: `inside strict 'id -u; id -G; pwd; hostname; cat /proc/1/comm' | xargs`,
      prints: '1000 1001 2000 /data box docker-init',
    },
    {
      name: 'a read-only root has a writable tmpfs',
      script: `inside strict 'touch /tmp/x || echo refused; touch /scratch/x && echo written' | xargs`,
      prints: 'refused written',
    },
    {
      name: 'extra hosts, ulimits and shm_size',
      script: `inside strict 'grep printer /etc/hosts; ulimit -l; ulimit -Hl; df -k /dev/shm | awk "END { print \\$2 }"' | xargs`,
      prints: '192.0.2.7 printer 16 32 8192',
    },
    {
      name: "a secret is readable, and /etc/localtime is the machine's",
      script: `inside strict 'cat /run/secrets/password; echo'; inside strict 'cat /etc/localtime' | cmp - /etc/localtime && echo same`,
      prints: 'sesame\nsame',
    },
    {
      name: 'configs, sysctls and dropped capabilities',
      script: `inside web 'cat /etc/settings; echo; cat /proc/sys/net/core/somaxconn; chown 5 /tmp || echo refused' | xargs`,
      prints: 'level=3 777 refused',
    },
    {
      name: 'exec passes standard input, both outputs and the exit code',
      script: `echo piped | compose exec -T web sh -c 'cat; echo problem >&2; exit 7' 2>errors; echo $?; cat errors`,
      prints: 'piped\n7\nproblem',
    },
    {
      name: 'exec takes a variable, a user and a directory',
      script: `compose exec -T -e A=b -u 12 -w /etc web sh -c 'echo $A $(id -u) $PWD'`,
      prints: 'b 12 /etc',
    },
    {
      name: 'exec -d returns while its command runs on',
      script: `quiet exec -d web sh -c 'until [ -e /tmp/go ]; do sleep 0.1; done; echo finished >/tmp/result'
        inside web 'touch /tmp/go'; soon finished inside web 'cat /tmp/result'`,
      prints: 'finished',
    },
    {
      name: 'exec names an unknown service',
      script: 'compose exec -T nosuch true 2>errors; echo $?; grep -qw nosuch errors && echo named',
      prints: '1\nnamed',
    },
    {
      name: 'cp copies a directory into a volume, and a file back',
      script: `quiet cp upload web:/data; quiet cp upload/. web:/tmp; inside web 'cat /data/upload/sub/note.txt /tmp/sub/note.txt'
        quiet cp web:/tmp/index.html page.html; cat page.html`,
      prints: 'uploaded\nuploaded\nweb',
    },
    {
      name: 'cp fails for a missing path',
      script: 'fails compose cp web:/nosuch out; ls out',
      prints: 'failed',
    },
    {
      name: 'ps selects services by status',
      script: `soon 'strict web' running; compose ps -a --services --status exited`,
      prints: 'strict web\ndone',
    },
    {
      name: 'logs prefix each line with its replica, also of a service that has ended',
      script: `compose logs --no-color web 2>&1 | tr -s ' ' | sort; quiet logs done`,
      prints: 'web-1 | first\nweb-1 | second',
    },
    {
      name: 'logs take a period',
      script: `for period in '--since 1h' '--until 1h' '--since 2099-01-01T00:00:00Z'; do compose logs $period web 2>&1 | wc -l; done | xargs`,
      prints: '2 0 0',
    },
    {
      name: 'port, top, images, stats and version answer',
      script: `compose port web 80 | sed 's/.*://'; compose top web | grep -qw httpd && echo top
        compose images web | grep -q ${IMAGE.split(':')[0]} && echo images
        compose stats --no-stream web | grep -q 'CPU %' && echo stats; compose version --short | wc -l`,
      prints: '8101\ntop\nimages\nstats\n1',
    },
    {
      name: 'down removes every container and closes the port',
      script: `quiet down -v; compose ps -a -q; soon '' fetch 8101; echo down`,
      prints: 'down',
    },
  ],
};

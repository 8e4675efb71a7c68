import { composeFile, IDLE, IMAGE, type Story, serve, service } from '../story.ts';

const shell = (script: string, keys: object = {}) => ({ command: service(script).command, ...keys });
/** Prints what the hooks have written since the last call. */
const JOURNAL = `inside app 'xargs </data/journal; : >/data/journal'`;

/** `pre_start`, `post_start` and `pre_stop`. */
export const hooks: Story = {
  name: 'hooks',
  files: {
    '.env': 'PRE=0\nPOST=0\n',
    'compose.yaml': composeFile(
      {
        db: service(serve('schema'), { healthcheck: { test: 'test -e /tmp/index.html', interval: '300ms' } }),
        app: service(`echo main >>/data/journal; until [ -e /tmp/crash ]; do sleep 0.1; done; rm /tmp/crash; exit 1`, {
          init: true,
          restart: 'always',
          user: '12',
          volumes: ['data:/data'],
          depends_on: { db: { condition: 'service_healthy' } },
          environment: { WHO: 'service', PRE: '$PRE', POST: '$POST' },
          pre_start: [
            shell(
              'touch /data/journal; chown 12 /data/journal; echo "$(id -u)-$WHO-$PWD" >>/data/journal; echo why; exit $PRE',
              {
                environment: { WHO: 'step' },
                working_dir: '/etc',
              },
            ),
            shell('echo "$(id -u)-$WHO-$(timeout 9 wget -qO- http://db/)" >>/data/journal', {
              image: IMAGE,
              user: '12',
            }),
          ],
          post_start: [
            shell('sleep 1; echo "post-$(id -u)-$WHO" >>/data/journal; exit $POST', {
              user: 'root',
              environment: ['WHO=hook'],
            }),
          ],
          pre_stop: [shell('sleep 1; echo "stop-$(id -u)-$HOOK" >>/data/journal', { environment: { HOOK: 'own' } })],
        }),
        pair: service(IDLE, { scale: 2, volumes: ['runs:/runs'], pre_start: [shell('sleep 1; echo run >>/runs/all')] }),
      },
      { volumes: { data: {}, runs: {} } },
    ),
  },
  behaviours: [
    {
      name: 'up runs the steps in order, then the service, then its hook',
      script: `quiet up -d; ${JOURNAL}; inside app 'env | grep -cE "=(step|hook|own)$"'`,
      prints: '0-step-/etc 12-service-schema main post-0-hook\n0',
    },
    {
      name: 'the steps run once for all replicas',
      script: `inside pair 'cat /runs/all'; quiet rm -sf pair`,
      prints: 'run',
    },
    {
      name: 'neither another up nor a crash runs a hook',
      script: `quiet up -d app; inside app 'touch /tmp/crash'; soon main inside app 'cat /data/journal'; sleep 2; ${JOURNAL}`,
      prints: 'main\nmain',
    },
    {
      name: 'restart runs no step',
      script: `quiet restart app; ${JOURNAL}`,
      prints: 'stop-12-own main post-0-hook',
    },
    {
      name: 'run has only post_start',
      script: `quiet run --rm -T app sleep 4 </dev/null; ${JOURNAL}`,
      prints: 'post-0-hook',
    },
    {
      name: 'kill skips pre_stop, and the next start runs the steps',
      script: `quiet kill app; quiet start app; ${JOURNAL}`,
      prints: '0-step-/etc 12-service-schema main post-0-hook',
    },
    {
      name: 'a failed step fails up, and the service does not start',
      script: `quiet stop app; PRE=3 compose up -d app >out 2>&1 || echo failed; cat out >&2
        grep -q 'pre_start\\[0\\] exited with code 3' out && echo named; running; quiet up -d app; ${JOURNAL}`,
      prints: 'failed\nnamed\ndb\nstop-12-own 0-step-/etc 0-step-/etc 12-service-schema main post-0-hook',
    },
    {
      name: 'a failed post_start fails up, and the service keeps running',
      script: `quiet down; export POST=3; fails compose up -d app; running; fails compose up -d app; quiet down -v`,
      prints: 'failed\napp db\nsucceeded',
    },
  ],
};

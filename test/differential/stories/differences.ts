import { composeFile, IDLE, type Story, serve, service } from '../story.ts';

/** Where task-org differs on purpose. */
export const differences: Story = {
  name: 'differences',
  files: {
    'conf/level': 'old\n',
    'compose.yaml': composeFile(
      {
        reader: service(IDLE, { volumes: ['./conf:/conf:ro'], networks: { fixed: { ipv4_address: '192.0.2.9' } } }),
        crashes: service(`echo started; [ -e /tmp/ran ] || { touch /tmp/ran; exit 1; }; ${IDLE}`),
        sickens: service(`echo started; touch /tmp/well; ${IDLE}`, {
          restart: 'always',
          healthcheck: { test: 'test -e /tmp/well', interval: '300ms', retries: 2 },
        }),
        pair: service(serve('pair'), { scale: 2 }),
      },
      { networks: { fixed: { ipam: { config: [{ subnet: '192.0.2.0/24' }] } } } },
    ),
  },
  behaviours: [
    {
      name: 'a service without a restart policy is restarted after a failure',
      script: `quiet up -d
        settled() { compose ps -a --services --status exited | grep -qx crashes || [ "$(count_logs crashes started)" = 2 ] && echo yes; }
        soon yes settled >&2; count_logs crashes started`,
      prints: '1',
      difference: { prints: '2', announcement: 'restarted after a failure', manual: 'Defaults to `on-failure`' },
    },
    {
      name: 'a relative bind is a copy',
      script: `echo new >conf/level; inside reader 'cat /conf/level'`,
      prints: 'new',
      difference: { prints: 'old', announcement: 'conf: copied, not mounted live', manual: 'not live' },
    },
    {
      name: 'a fixed address is not on the interface',
      script: `inside reader 'hostname -i' | grep -c 192.0.2.9`,
      prints: '1',
      difference: {
        prints: '0',
        announcement: "is not on the container's interface",
        manual: "not on the container's interface",
      },
    },
    {
      name: 'a scaled service has one address',
      script: `inside sickens 'nslookup -type=a pair' | grep -c '^Address: '`,
      prints: '2',
      difference: { prints: '1', announcement: 'one balanced address', manual: 'one balanced address' },
    },
    {
      name: 'a service that turns unhealthy is restarted',
      script: `soon 1 eval 'compose ps sickens | grep -c "(healthy)"' >&2; inside sickens 'rm /tmp/well'
        settled() { docker ps --filter name=differences-sickens-1 --filter health=unhealthy -q | grep -q . || [ "$(count_logs sickens started)" = 2 ] && echo yes; }
        soon yes settled >&2; count_logs sickens started`,
      prints: '1',
      difference: { prints: '2', announcement: 'sickens: stopped when a health check', manual: 'turns unhealthy' },
    },
    {
      name: 'pause is refused',
      script: 'fails compose pause reader; quiet down -t 1',
      prints: 'succeeded',
      difference: { prints: 'failed', announcement: 'compose pause is not supported', manual: '`pause`' },
    },
  ],
};

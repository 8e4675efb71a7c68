import { composeFile, IDLE, type Story, serve, service } from '../story.ts';

const EXITED = "eval 'compose ps -a --services --status exited | sort | xargs'";
const healthIs = (health: string): string => `soon 1 eval 'compose ps sickens | grep -c "(${health})"'`;

/** What runs again after an exit or a failed health check, and what does not. */
export const restarts: Story = {
  name: 'restarts',
  files: {
    'compose.yaml': composeFile({
      crashes: service('echo started; sleep 3; exit 1'),
      retried: service('echo started; sleep 1; exit 1', {
        deploy: { restart_policy: { condition: 'on-failure', max_attempts: 2, window: '1ms' } },
      }),
      unconditional: service('echo started; sleep 3; exit 1', { restart: 'always', deploy: { restart_policy: {} } }),
    }),
    'jobs.yaml': composeFile({
      job: service('sleep 1; echo ran'),
      app: service(`echo started; ${IDLE}`, {
        depends_on: { job: { condition: 'service_completed_successfully', restart: true } },
      }),
      sickens: service(`echo started; touch /tmp/well; ${serve('answers')}`, {
        restart: 'always',
        healthcheck: { test: 'test -e /tmp/well', interval: '300ms', retries: 2 },
      }),
    }),
  },
  behaviours: [
    {
      name: 'a service is restarted only as often as its file says',
      script: `compose up -d >&2; soon 'crashes retried unconditional' ${EXITED}
        for name in crashes retried unconditional; do count_logs $name started; done`,
      prints: 'crashes retried unconditional\n1\n3\n1',
    },
    {
      name: 'up starts a service that has failed',
      script: 'compose up -d crashes >&2; soon 2 count_logs crashes started; quiet down',
      prints: '2',
    },
    {
      name: 'up runs a completed job again and waits for it, while its dependent keeps running',
      script: 'cp jobs.yaml compose.yaml; quiet up -d; quiet up -d; count_logs job ran; count_logs app started',
      prints: '2\n1',
    },
    {
      name: 'an unhealthy service keeps running and answering, and recovers',
      script: `${healthIs('healthy')}; inside sickens 'rm /tmp/well'; ${healthIs('unhealthy')}
        inside app 'wget -qO- http://sickens'; inside sickens 'touch /tmp/well'; ${healthIs('healthy')}
        count_logs sickens started; quiet down`,
      prints: '1\n1\nanswers\n1\n1',
    },
  ],
};

import { type Account, asDocker, beside, differs, noEffect, refused, under } from './accounts.ts';

// The keys of a service that decide when it starts and stops.

const HOOK_KEYS = 'command user privileged working_dir environment';
const HOOK = 'command: [run], user: root, privileged: true, working_dir: /app, environment: [A=b]';
const HOOK_SPEC = { command: ['run'], user: 'root', privileged: true, workdir: '/app' };

const RESTARTS: Account[] = [
  asDocker('restart', 'restart: always', { spec: { restart: { policy: 'always' } } }),
  asDocker(
    under('deploy.restart_policy', 'condition max_attempts'),
    'deploy: {restart_policy: {condition: on-failure, max_attempts: 3}}',
    { spec: { restart: { policy: 'on-failure', maxAttempts: 3 } } },
  ),
  differs('deploy.restart_policy.delay', 'deploy: {restart_policy: {condition: any, delay: 7s}}', 'Swarm', {
    spec: { restart: { backoffMs: 7000 } },
  }),
  noEffect('deploy.restart_policy.window', 'deploy: {restart_policy: {condition: any, window: 1m}}'),
  asDocker('stop_grace_period', 'stop_grace_period: 30m', { spec: { stopGraceMs: 1_800_000 } }),
];

const HEALTH: Account[] = [
  asDocker(
    under('healthcheck', 'test interval timeout retries start_period start_interval'),
    'healthcheck: {test: [CMD, ok], interval: 1s, timeout: 2s, retries: 7, start_period: 4s, start_interval: 5s}',
    {
      spec: {
        healthCheck: {
          check: { command: ['ok'] },
          intervalMs: 1000,
          timeoutMs: 2000,
          retries: 7,
          startPeriodMs: 4000,
          startIntervalMs: 5000,
        },
      },
    },
  ),
  asDocker('healthcheck.disable', 'healthcheck: {disable: true}', { spec: { imageHealthCheck: 'off' } }),
  ...beside(
    'services: {db: {image: a}}',
    asDocker(
      under('depends_on.*', 'condition restart required'),
      'depends_on: {db: {condition: service_healthy, restart: true, required: false}}',
      { spec: { dependsOn: [{ task: 'shop-db', condition: 'healthy', restart: true, required: false }] } },
    ),
  ),
];

const HOOKS: Account[] = [
  asDocker(under('post_start[]', HOOK_KEYS), `post_start: [{${HOOK}}]`, { spec: { postStart: [HOOK_SPEC] } }),
  differs(under('pre_stop[]', HOOK_KEYS), `pre_stop: [{${HOOK}}]`, '`pre_stop` has a minute', {
    spec: { preStop: [HOOK_SPEC] },
  }),
  asDocker(under('pre_start[]', `${HOOK_KEYS} image`), `pre_start: [{${HOOK}, image: tools}]`, {
    spec: { preStart: [{ ...HOOK_SPEC, image: 'tools' }] },
  }),
  refused('pre_start[].per_replica', 'pre_start: [{command: [run], per_replica: true}]', 'per_replica: is not'),
  // Only the command `watch` reads them, and that is refused.
  noEffect(
    `${under('develop.watch[]', 'path action target ignore include initial_sync')} ${under('develop.watch[].exec', HOOK_KEYS)}`,
    `develop: {watch: [{path: a, action: sync+exec, target: /a, ignore: [b], include: [c], initial_sync: true, exec: {${HOOK}}}]}`,
  ),
];

export const LIFECYCLE_KEYS: Account[] = [...RESTARTS, ...HEALTH, ...HOOKS];

import { expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { TaskOrgClient } from '#entry/index.ts';
import {
  FIELD_RULES,
  FREE_FORM_FIELDS,
  SHOWN_TEXTS,
  SHOWN_WORDS,
  UNFILTERED_ROUTES,
} from '#features/cluster/api-access/redact.ts';
import { JobSpec } from '#features/compute/jobs/model.ts';
import { type TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

interface Setting {
  readonly cluster: TestCluster;
  readonly tokens: Readonly<Record<string, string>>;
  /** What the webhook has received. */
  readonly alertBodies: readonly string[];
  readonly local: () => TaskOrgClient;
  readonly remote: (token?: string) => TaskOrgClient;
  readonly status: (token: string | undefined, method: string, path: string) => Promise<number | undefined>;
}

interface Schema {
  readonly type?: string;
  readonly anyOf?: readonly Schema[];
  readonly items?: Schema;
  readonly properties?: Readonly<Record<string, Schema>>;
}
type Operation = { 'x-role': string; responses: Record<string, { content?: Record<string, { schema: Schema }> }> };

/** Texts that a viewer does not get. A new field belongs here, unless it can never quote a definition or a program's output. */
const HIDDEN_FIELDS = new Set(
  `acmeRoot acmeUrl args before capAdd capDrop cgroup change code command comparedError constraints counts data description detail
  device devices directives dns dnsOpt dnsProvider dnsResolver dnsSearch dnsSecret domainname drilledError eabKeyId eabSecret email
  ending error excluded expose extraHosts faults git groupAdd held hint hook imageCheckProblem importedFrom inputs ipc lines load
  mountedFrom network note notes now offsite outputs password pid problem problems progress propagation readings reason rebootProblem
  rebootProgress registryPlatforms rejections remarks replication resources retrying script scriptPath securityOpt share shareProblems
  sharedVolumes socketView spared spec step summary text tmpfs unpublished updateProgress user usernsMode uts verifiedError waiting
  warnings workdir writable capabilities cgroupParent containerRuntime deviceCgroupRules deviceIds recursive selinux
  links macAddress onUnhealthy folder home hostPath`.split(/\s+/),
);

/** The names of the fields that can hold a text. */
function textFields({ type, anyOf, items, properties }: Schema, field: string): string[] {
  if (anyOf) return anyOf.flatMap((one) => textFields(one, field));
  if (items) return textFields(items, field);
  if (properties) return Object.entries(properties).flatMap(([key, one]) => textFields(one, key));
  return ['number', 'integer', 'boolean', 'null'].includes(type ?? '') ? [] : [field];
}

const CANARY = /canary-[a-z]+/g;
const COMPOSE = `
services:
  db:
    image: postgres:17
    scale: 0
    entrypoint: [run, "$V-entrypoint"]
    command: [--url, "postgres://me:$V-command@db"]
    environment: {PASSWORD: $V-variable}
    user: $V-user
    working_dir: /$V-workdir
    extra_hosts: ["$V-host:10.0.0.1"]
    healthcheck: {test: [CMD, check, "-p$V-check"]}
    labels: ["auth=$V-label", "name=$V-name", "$V-key=1"]
    logging: {driver: splunk, options: {splunk-token: $V-logging}}
    networks: [back]
networks: {back: {labels: {name: $V-network}}}
`;
const failing = (name: string, fields: object) => ({
  name: `vault-${name}`,
  stack: 'vault',
  service: name,
  runtime: 'process',
  command: ['sh', '-c', 'echo canary-output; sleep 600'],
  ...fields,
});
const FAILING = [
  failing('sick', {
    healthCheck: { command: ['sh', '-c', 'echo canary-health; false'], interval: '200ms', retries: 2 },
  }),
  failing('missing', { command: ['/canary-program'] }),
  failing('exits', { command: ['sh', '-c', 'echo canary-last; exit 3'], restart: 'no' }),
  failing('hooked', { backup: { every: '1s', before: ['sh', '-c', 'echo canary-hook; false'] } }),
];

export function viewerTests({ cluster, tokens, alertBodies, local, remote, status }: Setting): void {
  const operations = async () => {
    const { paths } = await local().get<{ paths: Record<string, Record<string, Operation>> }>('/v1/openapi.json');
    return Object.entries(paths).flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, operation]) => ({ path, method: method.toUpperCase(), ...operation })),
    );
  };

  /** A stream is read for a second. */
  async function read(token: string | undefined, path: string): Promise<string> {
    const response = await remote(token).open('GET', path, {});
    const parts: Buffer[] = [];
    const timer = setTimeout(() => response.destroy(), 1000);
    await new Promise((resolve) =>
      response
        .on('data', (part) => parts.push(part))
        .on('error', resolve)
        .on('close', resolve),
    );
    clearTimeout(timer);
    return Buffer.concat(parts).toString();
  }

  it('has a decision for every text and every stream that a role below operator can ask for', async () => {
    const filtered = (await operations()).filter(
      (one) =>
        ['viewer', 'submitter'].includes(one['x-role']) && !UNFILTERED_ROUTES.has(one.path.replace('{id}', ':id')),
    );
    const schemaOf = ({ responses }: Operation) => Object.values(responses)[0]?.content?.['application/json']?.schema;
    // These filter their items themselves, or return what a submitter's own code or packet has produced.
    expect(filtered.flatMap((one) => (schemaOf(one) ? [] : one.path)).sort()).toEqual([
      '/v1/chains/{chain}/packets',
      '/v1/chains/{chain}/stream',
      '/v1/code/{id}/files/{file}',
      '/v1/watch',
    ]);
    // A job's spec includes that of a task.
    const schemas = [JobSpec as Schema, ...filtered.flatMap((one) => schemaOf(one) ?? [])];
    const fields = new Set(schemas.flatMap((schema) => textFields(schema, 'items')));
    const shown = SHOWN_WORDS.union(SHOWN_TEXTS);
    const decided = [shown, FREE_FORM_FIELDS, HIDDEN_FIELDS, new Set(Object.keys(FIELD_RULES))];
    expect([...fields].filter((field) => !decided.some((list) => list.has(field))).sort()).toEqual([]);
    expect([...HIDDEN_FIELDS.intersection(shown)]).toEqual([]);
  });

  it("keeps a stack's variables and its programs' output from viewers, alerts and the peers' logs", async () => {
    await local().json('POST', '/v1/stacks', { name: 'safe', compose: COMPOSE, env: 'V=canary' });
    await local().json('PUT', '/v1/stacks/vault', { tasks: FAILING });
    await local().jobs.submit({ name: 'vault', command: ['sh', '-c', 'echo canary-job; false'] });
    await local().jobs.wait('vault');
    const reasons = { sick: 'health', missing: 'program', exits: 'last', hooked: 'hook' };
    for (const [name, canary] of Object.entries(reasons))
      await until(`an operator sees why ${name} fails`, WAIT_MS, async () =>
        (await read(tokens.operator, `/v1/tasks/vault-${name}/why`)).includes(`canary-${canary}`),
      );
    for (const name of ['sick', 'missing', 'exits'])
      await until(`an alert of ${name}`, WAIT_MS, () => alertBodies.some((body) => body.includes(`vault-${name}`)));

    const values: Record<string, string[]> = {
      task: ['safe-db', ...FAILING.map(({ name }) => name)],
      volume: ['vault-hooked'],
      node: ['node1'],
      name: ['safe', 'vault', 'safe_back'],
    };
    const fill = (path: string): string[] => {
      const [parameter, name = ''] = /\{(\w+)\}/.exec(path) ?? [];
      return parameter ? (values[name] ?? ['vault']).flatMap((one) => fill(path.replace(parameter, one))) : [path];
    };
    const routes = (await operations()).filter(({ method }) => method === 'GET').flatMap(({ path }) => fill(path));
    const found: string[] = [];
    for (const path of [...routes, '/v1/events?follow=true', '/metrics'])
      for (const text of await Promise.all([read(tokens.viewer, path), read(tokens.submitter, path)]))
        found.push(...(text.match(CANARY) ?? []).map((canary) => `${path} ${canary}`));
    expect([...new Set(found)]).toEqual([]);
    expect(alertBodies.join().match(CANARY)).toBeNull();
    for (const node of [1, 2, 3]) expect(cluster.peer(node).text.match(/.*canary-.*/g)).toBeNull();

    for (const path of ['/v1/watch', '/v1/events?follow=true']) {
      expect(await read(tokens.viewer, path)).toContain('vault-sick');
      expect(await read(tokens.operator, path)).toMatch(CANARY);
    }
    expect(await remote(tokens.viewer).tasks.get('safe-db')).toMatchObject({ image: 'postgres:17', stack: 'safe' });
    await local().jobs.remove('vault');
    for (const stack of ['safe', 'vault']) await local().stacks.remove(stack);
  });

  it.each([
    ['metrics', 'GET /metrics'],
    ['webhook', 'POST /v1/git/repositories/missing/poll'],
  ] as const)('lets a token of the role %s call only %s', async (role, own) => {
    const { token } = await local().tokens.create({ name: role, role });
    const routes = (await operations())
      .filter((one) => one['x-role'] !== 'public')
      .map(({ method, path }) => `${method} ${path.replaceAll(/\{\w+\}/g, 'missing')}`);
    const allowed: string[] = [];
    for (const route of [...routes, 'GET /metrics']) {
      const [method = '', path = ''] = route.split(' ');
      if ((await status(token, method, path)) !== 403) allowed.push(route);
    }
    expect(allowed).toEqual([own]);
    await expect(remote().json('POST', '/v1/session', { token })).rejects.toThrow('cannot sign in');
  });
}

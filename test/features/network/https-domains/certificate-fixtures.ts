import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, vi } from 'vitest';
import { CertificateIssuer } from '#features/network/https-domains/certificates/issuer.ts';
import type { Publish } from '#features/network/https-domains/certificates/provider.ts';
import { certificateRoutes } from '#features/network/https-domains/certificates/routes.ts';
import {
  accountThumbprint,
  certificateFor,
  failureOf,
  orders,
} from '#features/network/https-domains/core/certificates.ts';
import { configureDomains } from '#features/network/https-domains/core/commands.ts';
import { DOMAINS_VERSION, type DomainSettings, settingsOf } from '#features/network/https-domains/model.ts';
import type { AskProxies } from '#features/network/https-domains/service/reports.ts';
import { domainRoutes } from '#features/network/https-domains/service/routes.ts';
import { exportRoutes } from '#features/data/export/routes.ts';
import { secretRoutes } from '#features/applications/secrets/routes.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { nodeId } from '#model/ids.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { createApi } from '#services/api/server.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { resolverFor } from '#test/fixtures/resolver.ts';

const START_MS = 60_000;
const WAIT_MS = 50_000;

type OnEnd = (cleanUp: () => void | Promise<void>) => void;

export function scratch(onEnd: OnEnd = onTestFinished): string {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-certificates-'));
  onEnd(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

export const EC_KEY = '-newkey ec -pkeyopt ec_paramgen_curve:P-256';

export function selfSigned(altNames: string, options = `${EC_KEY} -days 30`, cwd = scratch()) {
  const words = `req -x509 -nodes -subj /CN=Example -keyout key -out chain -addext subjectAltName=${altNames} ${options}`;
  execFileSync('openssl', words.split(' '), { cwd, stdio: 'pipe' });
  const read = (file: string) => readFileSync(join(cwd, file), 'utf8');
  return { chain: read('chain'), key: read('key') };
}

/** The real records, routes and issuer, with a clock that a test can advance. */
export async function certificateCluster(seed = 1, version = DOMAINS_VERSION) {
  const { ctx, state, run, task } = await recordsApi(version);
  const time = { aheadMs: 0 };
  const warnings: unknown[] = [];
  const clock = { wall: () => Date.now() + time.aheadMs, mono: () => performance.now() + time.aheadMs };
  const api = {
    ...ctx,
    clock,
    verify: async () => {},
    beforeCommand: async () => [],
    clusterId: `cluster-${seed}`,
    dataKeys: [new Uint8Array(32).fill(seed)],
    log: { warn: (fields: unknown) => warnings.push(fields) },
    driver: {
      ...ctx.driver,
      peer: { ...ctx.driver.peer, self: ctx.self, leader: () => ctx.self, facts: () => new Map() },
    },
  } as unknown as ApiContext;
  const needs = async () => ({ images: [], seeds: [], dataOwners: [] });
  const app = await createApi(api, [
    { routes: certificateRoutes },
    { routes: secretRoutes },
    {
      routes: (routes) =>
        domainRoutes(
          routes,
          api,
          async () => [],
          async () => {},
        ),
    },
    { routes: (routes) => exportRoutes(routes, { ...api, needs } as never) },
  ]);
  onTestFinished(() => app.close());
  const call = async (method: string, url: string, payload?: object) => {
    const answer = await app.inject({ method: method as 'GET', url, ...(payload && { payload }) });
    if (answer.statusCode >= 400) throw new TaskOrgError(answer.json().error.code, answer.body);
    return answer.json();
  };
  const nameServer = { port: await freePort() };
  const report = () => ({ served: [], refused: {}, thumbprint: accountThumbprint(state) ?? '' });
  const proxies: AskProxies = async () => new Map([[nodeId('n1'), report()]]);

  /** `propose` replaces the way into the log. */
  function master(
    options: { propose?: (command: Command) => Promise<unknown>; proxies?: AskProxies; publish?: Publish } = {},
  ) {
    expect(settingsOf(state).acmeUrl, 'no test may reach a real CA').toMatch('https://127.0.0.1:');
    const driver = { ...api.driver, ...(options.propose && { propose: options.propose }) };
    const issuer = new CertificateIssuer(
      { ...api, driver } as ApiContext,
      options.proxies ?? proxies,
      options.publish ?? (() => expect.unreachable()),
      () => resolverFor(`127.0.0.1:${nameServer.port}`),
    );
    onTestFinished(() => issuer.stop());
    const until = (holds: () => unknown) =>
      vi.waitFor(
        async () => {
          if (holds()) return;
          await issuer.step();
          const failures = [...orders.all(state)].flatMap(([name, { failure }]) =>
            failure ? { name, ...failure } : [],
          );
          throw new Error(`the issuer did not reach ${holds}: ${JSON.stringify({ failures, warnings })}`);
        },
        { interval: 20, timeout: WAIT_MS },
      );
    return { issuer, until };
  }

  return {
    api,
    state,
    time,
    warnings,
    nameServer,
    report,
    call,
    master,
    configure: (set: DomainSettings) => run(configureDomains.create(metaOf(api), { set, reset: [] })),
    secret: (name: string, value: string, stack?: string) =>
      call('POST', '/v1/secrets', { name, stack, data: btoa(value) }),
    serve: (name: string, ...domains: unknown[]) => call('POST', '/v1/tasks', { name, image: 'shop', domains }),
    remove: (name: string) => run({ type: 'task.remove', taskId: task(name).id }),
    certificate: (name: string) => certificateFor(state, name, clock.wall()),
    failure: (name: string) => failureOf(state, name),
    events: () => state.events.flatMap(({ type }) => (type.startsWith('certificate.') ? type : [])),
  };
}
export type CertificateCluster = Awaited<ReturnType<typeof certificateCluster>>;

/**
 * Pebble and its DNS server on loopback, and a responder that answers challenges as the proxy does. Pebble takes seconds to generate
 * its keys, so tests may share it: the returned function makes it the CA of a cluster, and counts from then on.
 */
export async function launchCa(onEnd: OnEnd, config: object = {}) {
  const dir = scratch(onEnd);
  const endpoint = selfSigned('IP:127.0.0.1', undefined, dir);
  let cluster: CertificateCluster;
  const [acmePort, dnsPort, managementPort, httpPort] = [
    await freePort(),
    await freePort(),
    await freePort(),
    await freePort(),
  ];
  const responder = createServer(({ url = '' }, response) =>
    response.end(`${url.split('/').at(-1)}.${accountThumbprint(cluster.state)}`),
  );
  await once(responder.listen(httpPort, '127.0.0.1'), 'listening');
  onEnd(() => void responder.close().closeAllConnections());
  const pebble = {
    listenAddress: `127.0.0.1:${acmePort}`,
    certificate: 'chain',
    privateKey: 'key',
    httpPort,
    certificateValidityPeriod: 3600,
    domainBlocklist: ['blocked.example.org'],
    ...config,
  };
  writeFileSync(join(dir, 'config'), JSON.stringify({ pebble }));
  let output = '';
  function start(program: string, args: string[]): void {
    const env = { PATH: process.env.PATH, PEBBLE_VA_NOSLEEP: '1', PEBBLE_AUTHZREUSE: '0' };
    const child = spawn(program, args, { cwd: dir, env });
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (data) => (output += data));
    onEnd(async () => void (child.kill('SIGKILL') && (await once(child, 'exit'))));
  }
  const off = ['defaultIPv4', 'defaultIPv6', 'http01', 'https01', 'tlsalpn01'].map((flag) => `-${flag}=`);
  start('pebble-challtestsrv', [...off, `-dns01=127.0.0.1:${dnsPort}`, `-management=127.0.0.1:${managementPort}`]);
  start('pebble', ['-config', 'config', '-dnsserver', `127.0.0.1:${dnsPort}`]);
  const dns = async (path: string, body: object) =>
    (await fetch(`http://127.0.0.1:${managementPort}/${path}`, { method: 'POST', body: JSON.stringify(body) })).ok;
  const shop = { host: 'shop.example.org', addresses: ['127.0.0.1'] };
  await vi.waitFor(async () => expect(await dns('add-a', shop)).toBe(true), START_MS);
  await vi.waitFor(() => expect(output).toContain('ACME directory available'), START_MS);
  const settings = { acmeUrl: `https://127.0.0.1:${acmePort}/dir`, acmeRoot: endpoint.chain };
  const count = (text: string): number => output.split(text).length - 1;
  return (user: CertificateCluster) => {
    cluster = user;
    output = '';
    cluster.nameServer.port = dnsPort;
    cluster.configure(settings);
    return { settings, dns, count, issued: () => count('Issued certificate serial') };
  };
}

/** A CA for one test. */
export const startCa = async (cluster: CertificateCluster, config?: object) =>
  (await launchCa(onTestFinished, config))(cluster);

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import { appCode } from '#test/fixtures/authenticator.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const password = 'swordfish and chips';
const PATH = '/v1/session/second-factor';
let cluster: TestCluster;

const url = (node: number) =>
  `http://127.0.0.1:${Number(readFileSync(join(cluster.dataDir(node), 'api.port'), 'utf8'))}`;

async function signIn(node: number, user: string, otp?: string) {
  const request = {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify({ user, password, otp }),
  };
  return (await (await fetch(`${url(node)}/v1/session`, request)).json()) as {
    token: string;
    error?: { code: string };
  };
}
const outcome = async (...args: Parameters<typeof signIn>) => (await signIn(...args)).error?.code ?? 'signed in';

async function enrol(name: string) {
  await cluster.call(1, 'POST', '/v1/users', { name, role: 'viewer', password });
  const client = new TaskOrgClient({ hosts: [url(1)], token: (await signIn(1, name)).token });
  const { secret } = await client.get<{ secret: string }>(`${PATH}/secret`);
  const answer = await client.json<{ recoveryCodes: string[] }>('POST', PATH, {
    password,
    secret,
    otp: appCode(secret),
  });
  return { secret, ...answer };
}

describe.skipIf(lacks('soak'))('a second factor on three peers', { timeout: 120_000 }, () => {
  beforeAll(async () => {
    cluster = await TestCluster.start(3);
    await until('version 13', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 13);
  }, 120_000);
  afterAll(() => cluster?.dispose());

  it('lets one of three simultaneous uses of a code in', async () => {
    const { secret, recoveryCodes } = await enrol('first');
    for (const otp of [appCode(secret, 1), recoveryCodes[0]]) {
      const outcomes = await Promise.all([1, 2, 3].map((node) => outcome(node, 'first', otp)));
      expect(outcomes.sort()).toEqual(['forbidden', 'forbidden', 'signed in']);
    }
  });

  it("takes the app's code once without a quorum, and no recovery code", async () => {
    const { secret, recoveryCodes } = await enrol('second');
    await Promise.all([cluster.kill(2), cluster.kill(3)]);
    await until('the quorum is lost', WAIT_MS, async () => !(await cluster.cluster(1)).quorum.ok);
    const otp = appCode(secret, 1);
    const outcomes = [];
    for (const code of [undefined, recoveryCodes[0], otp, otp]) outcomes.push(await outcome(1, 'second', code));
    expect(outcomes).toEqual(['unauthorized', 'no_master', 'signed in', 'forbidden']);
  });
});

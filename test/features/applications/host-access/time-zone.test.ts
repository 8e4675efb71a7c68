import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { readTimeZone } from '#adapters/host/time-zone.ts';
import { withHomeTimeZone } from '#features/applications/host-access/time-zone.ts';
import { machineSites } from '#features/network/service-network/core.ts';
import { dueReport } from '#features/network/sites/core/report.ts';
import { nodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { DB, feature, twoHomes } from '#test/features/network/sites/fixtures.ts';

const BINDS = ['/etc/localtime', '/etc/timezone'].map((path) => ({ source: path, target: path, readOnly: true }));

/** The stack is deployed on `a`. The machine `b` has both files, with UTC. */
function cluster(fields: Partial<TaskSpec> = {}) {
  const root = mkdtempSync(join(tmpdir(), 'zones-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  const { state, run, up, specOf } = twoHomes();
  async function setZone(name: string, files: Record<string, string>): Promise<void> {
    mkdirSync(join(root, name), { recursive: true });
    for (const [file, content] of Object.entries(files)) writeFileSync(join(root, name, file), content);
    const links = (machineSites.get(state, name)?.links ?? []).map(({ id: _id, ...link }) => link);
    const timeZone = await readTimeZone(join(root, name));
    const report = dueReport({ state, self: nodeId(name), links, firewall: undefined, timeZone, contacts: [] });
    run(feature('site.report', report ?? expect.unreachable('the zone is no news')), name);
  }
  up('shop', 'a', { db: { ...DB, ports: [], binds: BINDS, ...fields } });
  /** The content of each file that a container on `b` gets. */
  async function seenOnB(): Promise<Record<string, string>> {
    const given = specOf('shop-db');
    const own = BINDS.map((bind) => ({ ...bind, source: bind.source.replace('/etc', join(root, 'b')) }));
    const machine = { state, self: nodeId('b'), dataDir: join(root, 'data'), etc: join(root, 'b') };
    const { binds = [] } = await withHomeTimeZone(machine, given, { ...given, binds: own });
    return Object.fromEntries(binds.map(({ source, target }) => [target, readFileSync(source, 'utf8')]));
  }
  return { setZone, seenOnB };
}
const UTC = { localtime: 'TZif UTC', timezone: 'Etc/UTC' };

it('a task has the zone of the machine where it was deployed, as that is at each start', async () => {
  const { setZone, seenOnB } = cluster();
  await setZone('b', UTC);
  await setZone('a', { localtime: 'TZif Berlin' });
  expect(await seenOnB()).toEqual({ '/etc/localtime': 'TZif Berlin' });
  await setZone('a', { localtime: 'TZif Lisbon', timezone: 'Europe/Lisbon' });
  expect(await seenOnB()).toEqual({ '/etc/localtime': 'TZif Lisbon', '/etc/timezone': 'Europe/Lisbon' });
});

it("a global service has each machine's own zone", async () => {
  const { setZone, seenOnB } = cluster({ mode: 'global' });
  await setZone('b', UTC);
  await setZone('a', { localtime: 'TZif Berlin' });
  expect(await seenOnB()).toEqual({ '/etc/localtime': UTC.localtime, '/etc/timezone': UTC.timezone });
});

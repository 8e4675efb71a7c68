import { expect } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { choosePoint, historyOf } from '#features/applications/stack-history/core/choose.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, wallMs } from '#model/ids.ts';
import { assign, commit, init, POLICY, START, submit, taken } from '#test/core/state/fixtures.ts';

export const DB = { backup: { ...POLICY, keep: 3 }, volumes: [{ name: 'shop_rows', path: '/rows', readOnly: false }] };

/** The stack `shop` in the records. Each step takes a second, and a backup's size is its number. */
export function shop() {
  const state = createState(createCatalog(FEATURE_CORES));
  let seconds = 0;
  let backups = 0;
  const now = () => START + seconds * 1000;
  const run = (draft: object) => {
    seconds++;
    return apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: now() } as Command).result;
  };
  const must = (draft: object) => expect(run(draft)).toEqual({ ok: true });
  const feature = (name: string, body: object) => ({ type: 'feature', name, body });
  const task = (name: string) => taskNamed(state, `shop-${name}`) ?? expect.unreachable(name);
  const specsOf = (services: Record<string, object>) =>
    Object.entries(services).map(([service, fields]) => {
      const own = { stack: 'shop', service, runtime: 'docker', image: `${service}:1`, onPartition: 'stop', ...fields };
      return (submit(`shop-${service}`, own as never) as unknown as { submission: { spec: object } }).submission.spec;
    });
  const deployment = (services: Record<string, object>, remove: string[] = []) => ({
    ...{ name: 'shop', id: `d${seconds}`, source: 'test', parts: 0, recreate: false, remove },
    specs: specsOf(services),
    revision: { by: 'root', origin: 'cli' },
  });
  function backUp(name = 'db') {
    const slot = () => task(name).slots[0] ?? expect.unreachable();
    if (slot().state.kind === 'pending') must(assign(task(name).id, 0, slot().generation.g + 1, 'n1'));
    const set = `shop-${name}.0`;
    const parent = state.dataSets.get(set as never)?.backups.at(-1)?.root ?? null;
    const backup = taken(++backups, slot().generation.g, backups, {
      at: wallMs(now() + 500),
      sizeBytes: backups,
      parent,
    });
    must({ ...commit(`shop-${name}`, 0, backup), taskId: task(name).id });
    return { set, root: backup.root };
  }
  const show = ({ kind, version, data }: ReturnType<typeof choosePoint>) =>
    `${kind} ${version.specs?.map(({ image }) => image).join()} ${data.map(({ backup }) => backup.sizeBytes).join()}`.trim();
  must({ ...init, cluster: { ...(init as { cluster: object }).cluster, version: 15 } });
  return {
    ...{ state, now, run, must, feature, task, deployment, backUp },
    wait: (more: number) => (seconds += more),
    up: (services: Record<string, object>, remove?: string[]) =>
      must(feature('stack.deploy', deployment(services, remove))),
    instant: (...names: string[]) => {
      const all = names.map(backUp);
      must(feature('backup.instant', { at: now(), backups: all }));
    },
    rows: () => historyOf(state, 'shop').flatMap((point) => (point.isListed ? show(point) : [])),
    at: (atMs: number, choice = {}) => show(choosePoint(state, 'shop', { atMs, ...choice })),
  };
}

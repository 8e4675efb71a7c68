import { type Static, Type } from 'typebox';
import { within } from '#adapters/docker/waiting.ts';
import { hasLeftMachine } from '#core/state/restarts.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import type { NodeId } from '#model/ids.ts';
import { CONTAINER_FILES_VERSION, MAX_DATA_PLACES } from '#model/own-files.ts';
import { Closed, checker, SlotNumber, Str, TaskIdSchema } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import type { ViewHook } from '#services/api/feature-views.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import { EXAMINE_MS, type FilesContext } from './context.ts';
import { takesFilesAlong } from './saver.ts';

// Tells the views which containers have data outside their volumes. Containers are examined only when somebody asks.

/** Any payload asks for a new search. */
export const METHOD_AT_RISK = 'container-files.at-risk';
const MAX_PATH_LENGTH = 256;
/** A search that takes longer goes on, and the answer is that of the one before. */
const SEARCH_WAIT_MS = 500;
const ASK_TIMEOUT_MS = 1_000;
const FRESH = { timeoutMs: 60_000, payload: Uint8Array.of(1) };
/** A result is used for this many times as long as its search took, and at least for a second. */
const REST_FACTOR = 50;
const MIN_REST_MS = 1_000;

const Report = Type.Array(
  Closed({
    taskId: TaskIdSchema,
    slot: SlotNumber,
    paths: Type.Array(Str(MAX_PATH_LENGTH), { maxItems: MAX_DATA_PLACES }),
  }),
  { maxItems: BOOT_LIMITS.replicas },
);
type Report = Static<typeof Report>;
const checkReport = checker(Report);

/** Returns a function that reports on this machine's containers, running or kept. */
export function localReporter(ctx: FilesContext): (isFresh: boolean) => Promise<Report> {
  let report: Report = [];
  let validUntil = Number.NEGATIVE_INFINITY;
  let searching: Promise<void> | undefined;
  async function refresh(): Promise<void> {
    const startedAt = ctx.clock.mono();
    report = await search(ctx, report);
    validUntil = ctx.clock.mono() + Math.max(MIN_REST_MS, REST_FACTOR * (ctx.clock.mono() - startedAt));
    searching = undefined;
  }
  return async (isFresh) => {
    if (isFresh) return await search(ctx, report);
    if (ctx.clock.mono() < validUntil) return report;
    searching ??= refresh();
    await within(searching, SEARCH_WAIT_MS);
    return report;
  };
}

/** A container that cannot be examined now keeps its entry of `before`. */
async function search({ driver: { peer }, layers }: FilesContext, before: Report): Promise<Report> {
  const state = peer.state();
  const kept = (layers()?.kept() ?? []).flatMap(({ id, replica }) =>
    hasLeftMachine(state, peer.self, replica) ? [] : { ...replica, handle: id },
  );
  const report: Report = [];
  for (const { taskId, slot, handle } of [...peer.replicas(), ...kept]) {
    const spec = state.tasks.get(taskId)?.spec;
    if (handle === '' || spec === undefined || !takesFilesAlong(spec)) continue;
    const found = await layers()
      ?.examine(handle, AbortSignal.timeout(EXAMINE_MS))
      .catch(() => undefined);
    const paths = found?.dataPaths ?? pathsIn(before, taskId, slot) ?? [];
    if (paths.length > 0) report.push({ taskId, slot, paths: paths.map((path) => path.slice(0, MAX_PATH_LENGTH)) });
  }
  return report.slice(0, BOOT_LIMITS.replicas);
}

const pathsIn = (report: Report | undefined, taskId: string, slot: number): string[] | undefined =>
  report?.find((one) => one.taskId === taskId && one.slot === slot)?.paths;

export function riskViews(
  ctx: FilesContext,
  local: ReturnType<typeof localReporter>,
): ViewHook<ReadonlyMap<NodeId, Report>> {
  const { peer } = ctx.driver;
  const holdersOf = (task: TaskRecord): NodeId[] =>
    takesFilesAlong(task.spec) ? task.slots.flatMap((slot) => lastHolder(task, slot) ?? []) : [];
  async function reportOf(node: NodeId, isFresh: boolean): Promise<Report | undefined> {
    if (node === peer.self) return await local(isFresh);
    if (peer.members().get(node)?.status !== 'alive' || !clusterSupports(peer.state(), CONTAINER_FILES_VERSION))
      return undefined;
    return await tryAsk(
      ctx.transport,
      node,
      METHOD_AT_RISK,
      checkReport,
      isFresh ? FRESH : { timeoutMs: ASK_TIMEOUT_MS },
    );
  }
  return {
    ask: async (task, isFresh = false) => {
      const nodes = new Set((task === undefined ? [...peer.state().tasks.values()] : [task]).flatMap(holdersOf));
      return new Map(
        await Promise.all([...nodes].map(async (node) => [node, (await reportOf(node, isFresh)) ?? []] as const)),
      );
    },
    slotFields: (task, slot, reports) => {
      const record = task.slots[slot];
      const node = record && lastHolder(task, record);
      const containerData = node && pathsIn(reports?.get(node), task.id, slot);
      return containerData ? { containerData } : {};
    },
  };
}

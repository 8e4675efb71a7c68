import { encode } from '@ipld/dag-cbor';
import { type Static, Type } from 'typebox';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { readMessage } from '#model/cbor.ts';
import { LIMITS } from '#model/limits.ts';
import { checker, DataSetIdSchema } from '#model/record-schemas.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { SlotData } from '#services/api/views-data.ts';
import type { Restored } from '#storage/paths/history.ts';
import type { FeatureContext } from '#features/context.ts';

// What the machine that runs a slot knows about its restores without a restart, and the records do not: the progress of the
// present one, and the paths that are back but in no backup yet. It is kept in memory, because only displays depend on it.

export const METHOD_ACTIVITY = 'files.activity';
const TIMEOUT_MS = 3000;
/** Of all data sets together. */
const MAX_RESTORED = 500;

const checkQuestion = checker(Type.Object({ set: DataSetIdSchema }));
const Activity = Type.Object({
  progress: Type.String(),
  restored: Type.Array(Type.Object({ path: Type.String(), backup: Type.String() })),
});
type Activity = Static<typeof Activity>;
const checkActivity = checker(Activity);
const NONE: Activity = { progress: '', restored: [] };

export class RestoreActivity {
  /** Describes the step of each running restore. A data set has one at a time. */
  readonly steps = new Map<DataSetId, () => string>();
  #restored: (Restored & { readonly set: DataSetId; readonly at: number })[] = [];
  readonly #ctx: FeatureContext;

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
  }

  noteRestored(set: DataSetId, restored: Restored): void {
    this.#restored = [...this.#restored, { ...restored, set, at: this.#ctx.clock.wall() }].slice(-MAX_RESTORED);
  }

  /** Asks the machine that runs the slot. Empty if that does not answer, or runs a release that does not know the question. */
  async of(api: ApiContext, { id: set, task, slot }: SlotData, signal: AbortSignal): Promise<Activity> {
    const state = task?.slots[slot]?.state;
    if (state?.kind !== 'assigned') return NONE;
    if (state.node === api.self) return await this.#here(api, set);
    return await this.#ctx.transport
      .request(state.node, METHOD_ACTIVITY, encode({ set }), { timeoutMs: TIMEOUT_MS, signal })
      .then((answer) => readMessage(answer, checkActivity, METHOD_ACTIVITY, LIMITS.rpcFrameBytes))
      .catch(() => NONE);
  }

  async answer(api: ApiContext, payload: Uint8Array): Promise<Uint8Array> {
    const { set } = readMessage(payload, checkQuestion, METHOD_ACTIVITY, LIMITS.rpcFrameBytes);
    return encode(await this.#here(api, set));
  }

  async #here({ data, driver }: ApiContext, set: DataSetId): Promise<Activity> {
    if (this.#restored.some((one) => one.set === set)) {
      // A backup run that finds nothing changed, as when the files were deleted again, adds no record.
      const ranAt = (await data.looks()).get(set)?.at ?? 0;
      const savedAt = Math.max(ranAt, newestBackup(driver.peer.state().dataSets.get(set))?.at ?? 0);
      this.#restored = this.#restored.filter((one) => one.set !== set || one.at > savedAt);
    }
    const restored = this.#restored.filter((one) => one.set === set).map(({ path, backup }) => ({ path, backup }));
    return { progress: this.steps.get(set)?.() ?? '', restored };
  }
}

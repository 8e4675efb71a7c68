// The protocol without its commands, for the simulator. It is apart from core.ts, which every agent loads.

export {
  type CopyEffect,
  type CopyEvent,
  type CopyHeader,
  type CopyState,
  createCopy,
  EMPTY_HEADER,
  FIRST_HEADER,
  isPromotable,
  stepCopy,
} from './core/copy.ts';
export { type Digest, type FromCopy, firstPeriodOf, type ToCopy, type Write } from './core/messages.ts';
export { createPrimary, nextTick, stepPrimary } from './core/primary.ts';
export {
  type CopyPlan,
  PRIMARY_CONFIG,
  type PrimaryConfig,
  type PrimaryEffect,
  type PrimaryEvent,
  type PrimaryState,
} from './core/primary-state.ts';

import { type Static, Type } from 'typebox';
import { ImageVersion } from '#model/image-pin.ts';
import { Closed, Null, Str, Whole } from '#model/record-schemas.ts';

// Update notices: what a registry offered under a tag, compared with the versions that tasks run.

export const UPDATE_CHECKS_SINCE = 11;
export const MAX_COMPARED = 64;
export const MAX_DETAIL_LENGTH = 300;
export const DIGEST_PATTERN = '^sha256:[0-9a-f]{64}$';

const Fingerprints = Type.Array(ImageVersion.properties.fingerprint, { maxItems: MAX_COMPARED });

/** The tag's digest, and the versions that were found to be what it names, or to differ from that. */
export const Comparison = Closed({
  digest: Type.String({ pattern: DIGEST_PATTERN }),
  same: Fingerprints,
  different: Fingerprints,
  /** Only digests could be compared, so the image for a pin's platform may be the same. */
  byDigest: Type.Optional(Type.Literal(true)),
});
export type Comparison = Static<typeof Comparison>;

const FAILURES = ['unreachable', 'denied', 'rate-limited', 'missing', 'no-machine'] as const;
/** `retryAt`: its registry gets no request before then. */
export const CheckFailure = Closed({
  reason: Type.Enum(FAILURES),
  detail: Str(MAX_DETAIL_LENGTH),
  retryAt: Type.Optional(Whole()),
});
export type CheckFailure = Static<typeof CheckFailure>;

export const CheckOutcome = Type.Union([Comparison, CheckFailure]);
export type CheckOutcome = Static<typeof CheckOutcome>;

export const CheckSchedule = Closed({ cron: Str(128), timezone: Str(64) });
export const StoredSchedule = Closed({ ...CheckSchedule.properties, nextAt: Null(Whole()) });

export const UpdateView = Type.Object({
  name: Type.String({ description: 'of the task' }),
  stack: Type.Optional(Type.String()),
  image: Type.String(),
  state: Type.Enum(['current', 'newer', 'unchecked']),
  reason: Type.Optional(
    Type.Enum([...FAILURES, 'pinned', 'local', 'no-digest', 'not-asked'], {
      description: 'why it is unchecked, or why the latest check failed',
    }),
  ),
  detail: Type.String({ description: 'the reason in words' }),
  digest: Type.Optional(Type.String({ description: 'of the newer image' })),
  failedBefore: Type.Optional(Type.Boolean({ description: 'an update to the newer image has failed or was undone' })),
  checkedAt: Null(Whole()),
});
export type UpdateView = Static<typeof UpdateView>;

export const UpdateList = Type.Object({
  items: Type.Array(UpdateView),
  schedule: Type.Optional(StoredSchedule),
  problem: Type.Optional(Type.String({ description: 'set while scheduled checks fail' })),
});
export type UpdateList = Static<typeof UpdateList>;

export const hasFailed = ({ reason }: UpdateView): boolean => FAILURES.some((one) => one === reason);

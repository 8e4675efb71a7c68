// An undo point is the branch with the data that a restore, a rollback or an import replaced. It is no problem, and expires.

/** First records version that tells undo points from lost writes, and that records failovers. */
export const UNDO_POINTS_VERSION = 15;

const UNDO_POINT_DAYS = 30;
export const UNDO_POINT_MS = UNDO_POINT_DAYS * 86_400_000;

/** Completes "the current data is kept as". */
export const UNDO_POINT_TEXT = `an undo point for ${UNDO_POINT_DAYS} days`;

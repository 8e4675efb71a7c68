import { type Static, type TProperties, Type } from 'typebox';
import { Closed } from './closed.ts';
import { hasCode, PortInUse, type TaskOrgError } from './errors.ts';
import { assertNever } from './ids.ts';

// Why something happened, as a value. Code decides on the cause; the text beside it is only for people. Records and facts of earlier
// versions have only the text, so read a cause through released/causes.ts.

/** First records version with `cause` in commands, records and facts. */
export const CAUSES_VERSION = 10;

const variant = <const K extends string, P extends TProperties>(kinds: K[], fields: P) =>
  Closed({ kind: Type.Enum(kinds), ...fields });
const Name = Type.String({ maxLength: 128 });

/** Why a slot leaves its machine. */
export const MoveCause = Type.Union([
  variant(['lost', 'unrenewed', 'lease-released', 'recovered', 'not-running'], {}),
  variant(['cannot-run', 'disk-error', 'operator', 'drain', 'group', 'out-of-memory'], {}),
  // `fault` is the kind of fault (machine-faults.ts) that the machine with the id `node` reports.
  variant(['fault'], { fault: Name, node: Name }),
]);
export type MoveCause = Static<typeof MoveCause>;

/** Why a slot is idle without having left a machine. `retired`: no machine needs this slot of a global task. */
export const IdleCause = variant(['new', 'retired'], {});
export type IdleCause = Static<typeof IdleCause>;

/** How a task with `autoRemove` ended. */
export const EndCause = Type.Union([
  variant(['finished', 'stopped'], {}),
  variant(['failed'], { exitCode: Type.Union([Type.Integer(), Type.Null()]) }),
]);
export type EndCause = Static<typeof EndCause>;

/** Why a replica does not run, where anything acts on that. */
export const ReplicaCause = Type.Union([
  variant(['image-transfer', 'image-missing', 'unhealthy', 'frozen'], {}),
  // It waits for its turn to start.
  variant(['queued'], {}),
  // As `8080/tcp`, or `8080` where the protocol is unknown.
  variant(['port-in-use'], { ports: Type.Array(Name, { maxItems: 256 }) }),
  // `isBlocked`: the awaited task will not get there by itself.
  variant(['dependency'], { task: Name, isBlocked: Type.Boolean() }),
  // Its machine is putting its data in place, or has failed to.
  variant(['filling', 'fill-failed'], {}),
  // It runs or awaits a hook, or `postStart` has failed. Since version 15, as are the tasks that have hooks.
  variant(['hook', 'hook-failed'], {}),
]);
export type ReplicaCause = Static<typeof ReplicaCause>;

export function causeOfFailedStart(error: TaskOrgError): ReplicaCause | undefined {
  if (error instanceof PortInUse && error.port !== undefined)
    return { kind: 'port-in-use', ports: [String(error.port)] };
  // Another machine may have disk space for the image.
  return error.code === 'image_missing' && !hasCode(error.cause, 'disk_full') ? { kind: 'image-missing' } : undefined;
}

/** `detail`: how the machine was lost, why it is emptied, its error, or the target of an operator's move. */
export function describeMove(cause: MoveCause, machine: string, detail = ''): string {
  switch (cause.kind) {
    case 'lost':
      return `${machine} ${detail}`;
    case 'unrenewed':
      return `${machine} has stopped renewing the lease, and may not reach the master`;
    case 'lease-released':
      return `${machine} no longer runs it, and has released its lease`;
    case 'recovered':
      return 'it was granted before the cluster was recovered by force';
    case 'not-running':
      return `${machine} does not run it`;
    case 'cannot-run':
      return `${machine} cannot run it: ${detail}`;
    case 'disk-error':
      return `${machine} cannot write its replicated volumes`;
    case 'out-of-memory':
      return `${machine} keeps killing it for lack of memory`;
    case 'operator':
      return `an operator moves it${detail && ` to ${detail}`}`;
    case 'drain':
      return `${machine} ${detail || 'is being drained'}`;
    case 'group':
      return `it follows its group`;
    case 'fault':
      return `${machine} has a fault (${cause.fault}): ${detail}`;
    default:
      return assertNever(cause);
  }
}

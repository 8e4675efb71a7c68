import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';
import { LIMITS } from './limits.ts';
import { AbsolutePath } from './task-container.ts';

// What other features need to know about test stacks. See src/features/applications/test-stacks/README.md.

export const COPIES_VERSION = 14;
/** The records version that has `fault` in the result of a check. */
export const CHECK_FAULT_VERSION = 15;
export const MAX_NOTES = 32;
export const MAX_NOTE_LENGTH = 512;

const Name = Type.String({ maxLength: 63 });

export const TEST_STACK_SPEC_FIELDS = {
  /** The task belongs to a test stack of that real stack. No task document has this field. Since version 14. */
  copyOf: Type.Optional(
    Closed({
      stack: Name,
      task: Name,
      /** The real names of its volumes, in their order. It is set if one of them has a seed. */
      volumes: Type.Optional(Type.Array(Name, { maxItems: LIMITS.volumesPerTask })),
      /** The targets of the binds and shares that the real task may write to. The spec has them as read-only. */
      writable: Type.Optional(Type.Array(AbsolutePath(''), { maxItems: 128 })),
    }),
  ),
};

export const isInTestStack = (spec: { readonly copyOf?: object } | undefined): boolean => spec?.copyOf !== undefined;

/** How a test stack differs from its stack, such as a service that was left out. */
export const TestStackNotes = Type.Array(Type.String({ maxLength: MAX_NOTE_LENGTH }), { maxItems: MAX_NOTES });

const Count = (description: string) => Type.Integer({ minimum: 0, maximum: Number.MAX_SAFE_INTEGER, description });

/** What the start of a test stack has shown. */
export const TrialResult = Closed({
  outcome: Type.Enum(['passed', 'failed', 'not-tried'], { description: 'not-tried proves nothing either way' }),
  at: Count('epoch ms'),
  reason: Type.String({ maxLength: 1024, description: 'empty if it passed' }),
  service: Type.Optional(Type.String({ maxLength: 63, description: 'the service that failed' })),
  fault: Type.Optional(
    Type.Enum(['data', 'command'], {
      description:
        "why a check failed, unless in the start: data is missing from the backups, or the owner's command failed",
    }),
  ),
  startMs: Type.Optional(Count('from the start of the first container until all services were healthy')),
  backupAt: Type.Optional(Count('epoch ms of the oldest backup that the test stack started from')),
  notes: TestStackNotes,
  isTransient: Type.Optional(
    Type.Literal(true, { description: 'it was not tried for a reason that may pass, such as a lack of room' }),
  ),
});
export type TrialResult = Static<typeof TrialResult>;

import { Type } from 'typebox';
import { HostPathBackups } from './schemas-data.ts';
import { RunningTestStack, StackCheckView } from '#model/test-stack-views.ts';
import { OffsiteProblems } from '#model/offsite-views.ts';
import { OperationView } from '#model/operations.ts';
import { CertificateProblem } from '#model/task-domains.ts';
import { TieBreakerView } from '#model/tie-breaker.ts';

/** What features add to the list of tasks and to the cluster's status. */
export const PROBLEM_FIELDS = {
  overloaded: Type.Optional(
    Type.Array(Type.Object({ node: Type.String(), leaseMs: Type.Number() }), {
      description: 'machines that hold longer leases, and so fail over later; absent if there are none',
    }),
  ),
  operations: Type.Optional(Type.Array(OperationView, { description: 'absent if none runs or waits' })),
  rebootProgress: Type.Optional(Type.String({ description: 'set while the machines reboot one at a time' })),
  updateProgress: Type.Optional(
    Type.Array(Type.String(), { description: 'of each stack whose images are being updated' }),
  ),
  pausedUpdates: Type.Optional(Type.Array(Type.Object({ stack: Type.String(), problem: Type.String() }))),
  failedDeployments: Type.Optional(
    Type.Array(Type.Object({ stack: Type.String(), revision: Type.Number(), tasks: Type.Array(Type.String()) }), {
      description:
        "stacks' newest revisions on which these tasks failed and were rolled back; absent if there are none",
    }),
  ),
  stackCopies: Type.Optional(
    Type.Array(RunningTestStack, { description: 'the test stacks; absent if there are none' }),
  ),
  stackChecks: Type.Optional(
    Type.Array(StackCheckView, { description: 'of the stacks that have a check or a schedule' }),
  ),
  gitProblems: Type.Optional(
    Type.Array(Type.Object({ name: Type.String(), problem: Type.String(), next: Type.String() }), {
      description: 'the stacks and repositories whose commits need a person; absent if there are none',
    }),
  ),
  deletedFiles: Type.Optional(
    Type.Array(Type.Object({ task: Type.String(), backup: Type.String(), liveFolder: Type.String() }), {
      description: 'removed tasks with a backup that is held because files of a live folder were deleted',
    }),
  ),
  rebootProblem: Type.Optional(Type.String({ description: 'why the latest reboot of the machines stopped' })),
  soleImages: Type.Optional(
    Type.Array(Type.Object({ image: Type.String(), node: Type.String(), tasks: Type.Array(Type.String()) }), {
      description: 'images of running tasks that one machine has, and no registry; absent if there are none',
    }),
  ),
  imageCheckProblem: Type.Optional(Type.String({ description: 'set while scheduled checks for newer images fail' })),
  tieBreaker: Type.Optional(TieBreakerView),
  offsiteProblems: OffsiteProblems,
  certificateProblems: Type.Optional(Type.Array(CertificateProblem, { description: 'absent if there are none' })),
};

/** What `why` says about a task's backups. */
export const BACKUP_REASONS = {
  backup: Type.Optional(Type.String({ description: 'why its last backup failed, or what that backup lacks' })),
  hostPathBackups: HostPathBackups,
};

import { type Static, Type } from 'typebox';
import { Null } from './record-schemas.ts';

// What off-site backups add to the answers about tasks and the cluster. The targets' own routes belong to their feature.

export const OffsiteCoverageView = Type.Object(
  {
    state: Type.Enum(['none', 'not-found', 'damaged', 'incomplete', 'stale', 'ok'], {
      description:
        'the first that applies. none: it is in no snapshot. not-found: the last run found no snapshots at the target. incomplete: some of its data or files are not',
    }),
    target: Null(Type.String()),
    snapshotAt: Null(Type.Number({ description: 'epoch ms: its definition is as of then' })),
    dataAt: Null(
      Type.Number({ description: 'epoch ms: all that it wrote before is at the target; null if something is missing' }),
    ),
    reason: Type.String({ description: 'what is missing, damaged or older than the snapshot; otherwise empty' }),
  },
  { description: 'its freshest off-site snapshot' },
);
export type OffsiteCoverageView = Static<typeof OffsiteCoverageView>;

export const OffsiteProblemView = Type.Object({
  target: Type.String(),
  kind: Type.Enum(['damaged', 'stale', 'failing', 'incomplete']),
  cause: Type.String({ description: 'a sentence that names the target' }),
  remedy: Type.String(),
});
export type OffsiteProblemView = Static<typeof OffsiteProblemView>;

export const OffsiteProblems = Type.Optional(
  Type.Array(OffsiteProblemView, { description: 'absent if there are none' }),
);

export const SiteLossView = Type.Object({
  kind: Type.Enum(['task', 'schedule']),
  name: Type.String(),
  stack: Type.Optional(Type.String()),
  hasData: Type.Boolean({ description: 'it has volumes, or uses those of its group' }),
  ...OffsiteCoverageView.properties,
});
export type SiteLossView = Static<typeof SiteLossView>;

export const SiteWhatIfView = Type.Object({
  targets: Type.Array(Type.Object({ name: Type.String(), url: Type.String(), endpoint: Type.Optional(Type.String()) })),
  items: Type.Array(SiteLossView),
  unfinishedJobs: Type.Number({ description: 'the queue is in no snapshot' }),
  problems: Type.Array(OffsiteProblemView),
});
export type SiteWhatIfView = Static<typeof SiteWhatIfView>;

import { type Static, Type } from 'typebox';
import { Closed, ReplacementId, Str } from '#model/record-schemas.ts';
import { SecretName } from '#model/task-secrets.ts';
import { PortSpec } from '#model/task-spec.ts';
import { CopyOfField } from '#model/test-stack-views.ts';
import { EndsHistory, MissingGrants, TaskView } from '#services/api/schemas.ts';
import { SpacePlan } from '#services/api/schemas-data.ts';
import { StartAdopted } from './core/adoption.ts';
import { MayLeaveData, NamedVolumes, StoredProject } from './files-schemas.ts';
import { STACK_LIMITS, StackName } from './model.ts';

export {
  DeployFiles,
  type ProjectView,
  type StackFile,
  type StackFiles,
  type StackRevision,
  type StoredProject,
} from './files-schemas.ts';

// Bodies of the stack routes.

export const StackParams = Type.Object({ name: StackName });

export const Flag = (description: string) => Type.Optional(Type.Boolean({ description }));
const Names = (description: string) => Type.Optional(Type.Array(Str(128), { maxItems: 1000, description }));

const StackValue = Closed({
  kind: Type.Union([Type.Literal('secret'), Type.Literal('config')]),
  name: SecretName,
  data: Type.String({ description: 'base64' }),
});
export type StackValue = Static<typeof StackValue>;

const DEPLOY_OPTIONS = {
  dryRun: Flag('return the plan and change nothing'),
  mayLeaveData: MayLeaveData,
  recreate: Flag('also replace the containers of unchanged services'),
  removeOrphans: Flag('remove services that the project no longer has; their data stays'),
  bindsOn: Type.Optional(
    Type.String({
      maxLength: 128,
      description: 'the machine whose files in writable host paths count, where that is unclear',
    }),
  ),
};

export const DeployRequest = Closed({
  tasks: Type.Array(Type.Unknown(), {
    minItems: 1,
    maxItems: STACK_LIMITS.services,
    description: 'task documents, each with this stack in its stack field',
  }),
  services: Names('services that are not deployed now but are no orphans'),
  values: Type.Optional(Type.Array(StackValue, { maxItems: 256, description: "the stack's own secrets and configs" })),
  source: Type.Optional(Type.String({ description: 'where the stack came from, for listings' })),
  project: Type.Optional(StoredProject),
  volumes: Type.Optional(NamedVolumes),
  folder: Type.Optional(
    Type.String({ maxLength: 64, description: "identifies the project's folder, if it is on this peer's machine" }),
  ),
  isPartial: Flag('the tasks are only a part of that project, or differ from it'),
  keep: Names('tasks that keep their deployed documents, except for the number of replicas'),
  imageIds: Type.Optional(
    Type.Record(Type.String(), Type.String({ pattern: '^sha256:[0-9a-f]{64}$' }), {
      maxProperties: STACK_LIMITS.services,
      description: "by service: the image of this peer's engine to run, until its tag is pulled or rebuilt",
    }),
  ),
  uploads: Type.Optional(
    Type.Array(Closed({ task: Type.String(), volume: Type.String(), bytes: Type.Number({ minimum: 0 }) }), {
      maxItems: 1024,
      description: 'for the space in a dry run: the files that volumes will start with',
    }),
  ),
  reuseBuilds: Flag('after down: run the built images that ran before, unless their tags name newer ones'),
  followTags: Names('services that give up an image that was chosen by imageIds'),
  noDeps: Flag('start these tasks without waiting for others'),
  noStart: Flag('start no container: a task that is replaced stops'),
  keepStopped: Names('tasks that are deployed but not started'),
  hasAdoptionChoices: Flag('the tasks follow what adopt chose for this stack; required for an adopted one'),
  adoption: Type.Optional(StartAdopted),
  replacement: Type.Optional(
    Type.String({ ...ReplacementId, description: 'from stop-for-import: refuse if its services have run since' }),
  ),
  timeout: Type.Optional(
    Type.Integer({ minimum: 0, maximum: 600, description: 'seconds for replaced replicas to stop' }),
  ),
  ...DEPLOY_OPTIONS,
});
export type DeployRequest = Static<typeof DeployRequest>;

export const ComposeText = Closed({
  compose: Type.String({ maxLength: 64 * 1024, description: 'the text of a Compose file' }),
  env: Type.Optional(Type.String({ maxLength: 32 * 1024, description: 'the text of its .env file' })),
  name: Type.Optional(StackName),
  profiles: Names('profiles to enable'),
  replication: Type.Optional(
    Type.Enum(['sync', 'none'], { description: "replaces the project's x-task-org.replication" }),
  ),
  ...DEPLOY_OPTIONS,
});
export type ComposeText = Static<typeof ComposeText>;

export const DeployView = Type.Object({
  name: Type.String(),
  changed: Type.Boolean({ description: 'false for a dry run, and if nothing differed' }),
  repeated: Flag('a request with this id was applied before; there are no steps'),
  steps: Type.Array(
    Type.Object({
      task: Type.String(),
      service: Type.String(),
      action: Type.String({ description: 'create | update | start | restart | unchanged | remove' }),
      fields: Type.Array(Type.String(), { description: 'those that an update changes' }),
      replaces: Flag('the update replaces its replicas'),
      revision: Type.Number({ description: "of the task's latest update before this one; 0 if it had none" }),
      hasImage: Type.Boolean({ description: 'a machine has its image' }),
      pinnedImage: Type.Optional(Type.String({ description: 'the local tag of an image that imageIds chose' })),
      failover: Type.Optional(
        Type.Enum(['replicated', 'backup', 'wait'], {
          description: 'how a task with volumes gets over the loss of its machine',
        }),
      ),
      imageHeld: Flag('it keeps an image that imageIds chose, although its tag names another'),
    }),
  ),
  blocked: Type.Optional(
    Type.String({ description: 'in a dry run: what a machine must allow, or the user must choose, first' }),
  ),
  leftData: Type.Optional(
    Type.Array(Type.Object({ message: Type.String(), dockerVolume: Type.Optional(Type.String()) }), {
      description: 'data that a service would start without; the deployment needs mayLeaveData',
    }),
  ),
  importable: Type.Optional(
    Type.Array(Type.String(), {
      description: "in a dry run: Docker's volumes that would replace no data of the stack",
    }),
  ),
  notAllowed: Flag('it is blocked by the allow-lists'),
  irreversible: Type.Optional(Type.String({ description: 'in a dry run: why this cannot be deployed as an update' })),
  missingGrants: Type.Optional(MissingGrants),
  space: Type.Optional(SpacePlan),
  warnings: Type.Array(Type.String()),
  endsHistory: EndsHistory,
  mounts: Type.Optional(
    Type.Array(
      Type.Object({ service: Type.String(), target: Type.String(), survives: Type.Boolean(), reason: Type.String() }),
    ),
  ),
  shares: Type.Optional(
    Type.Array(
      Type.Object({
        service: Type.String(),
        source: Type.String(),
        target: Type.String(),
        pins: Type.Boolean({ description: 'the service was deployed as pinned by it, and stays so' }),
        survives: Type.Boolean(),
        reason: Type.String(),
      }),
      { description: 'the binds that are on shared storage' },
    ),
  ),
});
export type DeployView = Static<typeof DeployView>;

export const FilesDeployed = Type.Object({
  ...DeployView.properties,
  revision: Type.Number({ description: "the stack's revision after this request; 0 if it has none" }),
  unsetVariables: Type.Array(Type.String(), { description: 'used without a value or a default' }),
});
export type FilesDeployed = Static<typeof FilesDeployed>;

export const ServiceView = Type.Object({
  ...TaskView.properties,
  service: Type.String({ description: 'empty for the task that holds the shared volumes of a group' }),
  ingress: Type.Array(Type.String(), {
    description: 'ports that answer on every machine of its site, as 8080->80/tcp',
  }),
  loopbackPorts: Type.Optional(Type.Array(PortSpec, { description: 'ports on the loopback address of every machine' })),
  progress: Type.String({ description: 'waiting | started | unhealthy | ready | stopped | failed' }),
  unhealthyDependency: Type.Optional(Type.String({ description: 'the unhealthy service that it waits for' })),
});
export type ServiceView = Static<typeof ServiceView>;

export const StackView = Type.Object({
  name: Type.String(),
  status: Type.String({ description: 'its services by state, such as running(3), finished(1)' }),
  revision: Type.Number(),
  updatedAt: Type.Number({ description: 'epoch ms' }),
  source: Type.String(),
  copyOf: CopyOfField,
});
export type StackView = Static<typeof StackView>;

export const StackDetail = Type.Object({
  ...StackView.properties,
  tasks: Type.Array(ServiceView),
  oneOffs: Type.Optional(Type.Array(ServiceView, { description: 'the tasks of compose run' })),
});
export type StackDetail = Static<typeof StackDetail>;

export const StackChange = Type.Object({
  tasks: Type.Array(Type.String(), { description: 'names of the affected tasks' }),
  warnings: Type.Optional(Type.Array(Type.String())),
});
export type StackChange = Static<typeof StackChange>;

import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';
import type { FieldIssue } from './errors.ts';

// Task fields that relate a task to others: its stack, its start order, and global mode.

const MAX_DEPENDENCIES = 64;

const Name = (description: string) =>
  Type.String({
    pattern: '^[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,62}$',
    description,
    expected: 'a name of 1 to 63 letters, digits, _ . and -',
  });

const Dependency = Closed({
  task: Name('Name of the task to wait for.'),
  condition: Type.Optional(
    Type.Union([Type.Literal('started'), Type.Literal('healthy'), Type.Literal('completed')], {
      description: 'started (default), healthy, or completed: exited with code 0.',
      expected: 'one of started, healthy, completed',
    }),
  ),
  required: Type.Optional(
    Type.Boolean({ description: 'false: do not wait if that task is missing, stopped or has failed.' }),
  ),
  restart: Type.Optional(
    Type.Boolean({ description: 'Restart this task when a compose command updates or restarts that one.' }),
  ),
});
export type Dependency = Static<typeof Dependency>;

export const STACK_SPEC_FIELDS = {
  stack: Type.Optional(Name('The stack (Compose project) that the task belongs to.')),
  service: Type.Optional(Name('Its service name within the stack.')),
  dependsOn: Type.Optional(Type.Array(Dependency, { maxItems: MAX_DEPENDENCIES })),
  /** The master then keeps `replicas` in step with the machines. */
  mode: Type.Optional(Type.Literal('global')),
  maxReplicasPerNode: Type.Optional(
    Type.Integer({ minimum: 1, maximum: 500, description: 'Most replicas on one machine; no limit by default.' }),
  ),
};

export const STACK_DOCUMENT_FIELDS = {
  ...STACK_SPEC_FIELDS,
  dependsOn: Type.Optional(
    Type.Array(Type.Union([Name(''), Dependency], { expected: 'a task name, or {task, condition}' }), {
      maxItems: MAX_DEPENDENCIES,
      description: 'Tasks to wait for before this one starts. In a failover, only a Compose service waits.',
    }),
  ),
  mode: Type.Optional(
    Type.Union([Type.Literal('replicated'), Type.Literal('global')], {
      description: 'replicated (default), or global: one replica on every machine that matches the constraints.',
      expected: 'one of replicated, global',
    }),
  ),
};

type SpecFields = Static<Type.TObject<typeof STACK_SPEC_FIELDS>>;
type DocumentFields = Static<Type.TObject<typeof STACK_DOCUMENT_FIELDS>> & { readonly name?: string };

export function readStackFields(doc: DocumentFields, issues: FieldIssue[]): SpecFields {
  const { stack, service, mode, maxReplicasPerNode } = doc;
  const dependsOn = (doc.dependsOn ?? [])
    .filter((entry) => entry !== null)
    .map((entry) => (typeof entry === 'string' ? { task: entry } : entry));
  if (dependsOn.some(({ task }) => task === doc.name))
    issues.push({ path: 'dependsOn', message: 'a task cannot depend on itself' });
  return {
    ...(stack !== undefined && { stack }),
    ...(service !== undefined && { service }),
    ...(dependsOn.length > 0 && { dependsOn }),
    ...(mode === 'global' && { mode }),
    ...(maxReplicasPerNode !== undefined && { maxReplicasPerNode }),
  };
}

/** Whether the task is a service of a stack, as opposed to a task of its own, a one-off task or the holder of a group's volumes. */
export const isService = ({ stack, service }: SpecFields): boolean => stack !== undefined && service !== undefined;

/** First records version in which services start and restart as under Docker, and a new restart policy keeps their containers. */
export const DOCKER_RESTARTS_VERSION = 15;

/** The tasks that must complete before this one starts. */
export const requiredJobsOf = ({ dependsOn = [] }: SpecFields): string[] =>
  dependsOn.flatMap(({ task, condition, required = true }) => (condition === 'completed' && required ? task : []));

export const replicaLimitPerNode = ({ mode, maxReplicasPerNode }: SpecFields): number =>
  mode === 'global' ? 1 : (maxReplicasPerNode ?? Number.POSITIVE_INFINITY);

/** An update of a global task keeps the replica count that the master has set. */
export const inheritReplicas = <T extends SpecFields & { readonly replicas: number }>(before: T, next: T): T =>
  before.mode === 'global' && next.mode === 'global' ? { ...next, replicas: before.replicas } : next;

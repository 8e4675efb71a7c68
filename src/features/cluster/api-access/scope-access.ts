import { hash } from 'node:crypto';
import { stableText } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { quoteWord } from '#model/shell-words.ts';
import { capabilityName } from '#model/task-container.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { networksOf } from '#model/task-network.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Permit } from '#services/api/context.ts';
import { type Scope, specsOf, stackOfName, taskNameProblem } from './scope.ts';
import { capturedIn, FIELDS, joinProblem, refusedFields, type Subject } from './scope-specs.ts';

// Names what a stack uses beyond the rights of a limited token, as entries such as `cap_add: NET_ADMIN`. Grants store these entries
// and compare them as text. So an entry covers everything that decides how much access it gives, and its wording must not change.

const READ_ONLY = 'read-only';
const MAX_ENTRY_LENGTH = 200;

type Detail = string | false | undefined;
type Describe = (subject: Subject) => string[];

/** A stored spec has its keys in another order than a submitted one. */
const fingerprint = (value: unknown): string => hash('sha256', stableText(value)).slice(0, 20);

/** The value is quoted if needed, so that it cannot imitate a detail. */
function entry(key: string, value: string, ...details: Detail[]): string {
  const text = [`${key}: ${quoteWord(value)}`, ...details.flatMap((one) => (one ? `(${one})` : []))].join(' ');
  return text.length <= MAX_ENTRY_LENGTH ? text : `${text.slice(0, 170).toWellFormed()}... ${fingerprint(text)}`;
}

type ListField = {
  [Field in keyof TaskSpec]-?: NonNullable<TaskSpec[Field]> extends readonly unknown[] ? Field : never;
}[keyof TaskSpec];

/** Describes each item of a list that the field's rule refuses by itself. */
function items<Field extends ListField>(
  field: Field,
  describe: (item: NonNullable<TaskSpec[Field]>[number], subject: Subject) => string,
): Describe {
  return (subject) =>
    (subject.spec[field] ?? []).flatMap((item) =>
      FIELDS[field]({ ...subject, spec: { ...subject.spec, [field]: [item] } }) ? describe(item, subject) : [],
    );
}

const networks: Describe = (subject) =>
  networksOf(subject.spec).flatMap((network) => {
    const { name, lan, dockerOn } = network;
    if (name === 'host') return entry('network_mode', name);
    const joined = entry('networks', name, lan && 'the LAN', dockerOn && `Docker's on ${dockerOn}`);
    return [
      ...(joinProblem(subject.scope, network) ? [joined] : []),
      ...capturedIn(subject, network).map((what) => entry('networks', name, what)),
    ];
  });

const DESCRIPTIONS: { readonly [Field in keyof TaskSpec]?: Describe } = {
  // A path does not cover those below it, since a container could replace one of them with a link.
  binds: items('binds', ({ source, propagation, readOnly, selinux, recursive, filesystem }) =>
    entry(
      'volumes',
      source,
      propagation,
      selinux,
      recursive === 'writable' && 'writable below',
      filesystem?.type,
      readOnly && READ_ONLY,
    ),
  ),
  volumes: items('volumes', ({ name, from, importedFrom, subPath, seed, readOnly }, { scope, stack }) =>
    entry(
      'volumes',
      name,
      from && `of task ${from}`,
      importedFrom && `from ${quoteWord(importedFrom)}`,
      subPath !== undefined && subPath !== SEED_CONTENT && `only ${quoteWord(subPath)}`,
      seed?.startsWith(scope.lookups.seedPrefix(stack)) === false && `files ${seed}`,
      readOnly && READ_ONLY,
    ),
  ),
  shares: items('shares', ({ type, device, options, subPath, password = '', readOnly }, { scope, stack }) => {
    const owner = scope.lookups.secret(scope.state, 'secret', password) ?? { stack };
    const settings = fingerprint([options, subPath, owner.stack !== stack && password]);
    return entry('volumes', device, `${type}, options ${settings}`, readOnly && READ_ONLY);
  }),
  socketView: ({ spec }) => [entry('volumes', 'docker.sock', spec.socketView ? 'filtered' : 'unfiltered')],
  capAdd: items('capAdd', (name) => entry('cap_add', capabilityName(name))),
  devices: items('devices', (device) => entry('devices', device)),
  securityOpt: items('securityOpt', (option) => entry('security_opt', option)),
  secrets: items('secrets', ({ source }) => entry('secrets', source, 'external')),
  configs: items('configs', ({ source }) => entry('configs', source, 'external')),
  dependsOn: items('dependsOn', ({ task }) => entry('depends_on', task)),
  ports: items('ports', ({ hostIp, host }) => entry('ports', `${hostIp}:${host}`)),
  domains: items('domains', ({ name, directives }) =>
    entry('x-task-org.domains', name, directives !== undefined && `directives ${fingerprint(directives)}`),
  ),
  publishOn: ({ spec: { publishOn = [] } }) => [publishOn].flat().map((one) => entry('x-task-org.publishOn', one)),
  networks,
  hostname: networks,
  namespaces: ({ spec: { namespaces = {} } }) =>
    Object.entries(namespaces).map(([kind, task]) => entry(kind === 'network' ? 'network_mode' : kind, task)),
  labels: (subject) =>
    Object.entries(subject.spec.labels).flatMap(([key, value]) =>
      FIELDS.labels({ ...subject, spec: { ...subject.spec, labels: { [key]: value } } })
        ? entry('labels', `${key}=${value}`)
        : [],
    ),
  logging: ({ spec: { logging } }) => [entry('logging', logging?.driver ?? '', `options ${fingerprint(logging)}`)],
  // The volumes have entries of their own, and their seeds change with git's files.
  runtime: ({ spec: { volumes, ...spec } }) => [
    entry('process', spec.name, `settings ${fingerprint([spec, volumes.map(({ path }) => path)])}`),
  ],
};

const EXTENSION_FIELDS: readonly (keyof TaskSpec)[] = ['address', 'priority', 'runsWith'];

/** A field that has no description is granted only with its exact value. */
function wholeField(field: keyof TaskSpec, value: unknown): string {
  const key = EXTENSION_FIELDS.includes(field)
    ? `x-task-org.${field}`
    : field.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
  return entry(key, typeof value === 'object' ? fingerprint(value) : String(value));
}

function accessOf(scope: Scope, stack: string, spec: TaskSpec, deployed: TaskSpec | undefined): string[] {
  if (spec.stack !== stack) return [wholeField('stack', spec.stack)];
  return refusedFields(scope, stack, spec, deployed).flatMap(({ field, subject }) => {
    const described = DESCRIPTIONS[field]?.(subject) ?? [];
    return described.length > 0 ? described : wholeField(field, subject.spec[field]);
  });
}

const namedValues = (scope: Scope, stack: string, values: Parameters<Permit>[2] = []): string[] =>
  values.flatMap(({ kind, name }) => (stackOfName(scope, name, '_') === stack ? [] : entry(`${kind}s`, name)));

const sorted = (entries: readonly string[]): string[] => [...new Set(entries)].sort();

/** All that a limited token could not have given to the stack's services. */
export function presentAccess(scope: Scope, stack: string): string[] {
  const specs = specsOf(scope).filter((spec) => spec.stack === stack && !spec.oneOff);
  const values = specs.flatMap(referencesOf).flatMap(({ kind, source }) => {
    const stored = scope.lookups.secret(scope.state, kind, source);
    return stored?.stack === stack ? { kind, name: stored.versionOf ?? source } : [];
  });
  return sorted([
    ...specs.flatMap((spec) => accessOf(scope, stack, spec, undefined)),
    ...namedValues(scope, stack, values),
  ]);
}

/**
 * What a deployment needs beyond the rights of a limited token and beyond `granted`. That includes what the stack has now, since
 * any change could reach it. With nothing granted, it is empty exactly if `permitOf` accepts the deployment.
 */
export function missingAccess(
  scope: Scope,
  stack: string,
  granted: readonly string[],
  ...[specs, dataFrom = [], values]: Parameters<Permit>
): string[] {
  const needed = [
    ...specsOf(scope).flatMap((spec) => (spec.stack === stack ? accessOf(scope, stack, spec, spec) : [])),
    ...specs.flatMap((spec) => accessOf(scope, stack, spec, taskNamed(scope.state, spec.name)?.spec)),
    ...dataFrom.flatMap((task) => (taskNameProblem(scope, stack, task) ? entry('volumes', task, "task's data") : [])),
    ...namedValues(scope, stack, values),
  ];
  const covered = new Set(granted.flatMap((one) => [one, `${one} (${READ_ONLY})`]));
  return sorted(needed).filter((one) => !covered.has(one));
}

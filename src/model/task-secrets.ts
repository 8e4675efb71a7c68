import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';
import type { FieldIssue } from './errors.ts';
import { cleanPath, type ContainerOptions, SECRET_NAME_PATTERN, tmpfsPath } from './task-container.ts';

// The `secrets` and `configs` fields of a task. They hold names, never values.

export const SECRET_KINDS = ['secret', 'config'] as const;
export type SecretKind = (typeof SECRET_KINDS)[number];
const MAX_REFERENCES = 64;

export const SecretName = Type.String({
  pattern: SECRET_NAME_PATTERN,
  expected: 'a name of 1 to 128 letters, digits, _ . and -',
  description: 'Its name in the cluster.',
});
const OwnerId = (description: string) => Type.Optional(Type.Integer({ minimum: 0, maximum: 2 ** 32 - 2, description }));

const Reference = Closed({
  source: SecretName,
  target: Type.Optional(
    Type.String({
      pattern: '^(?!(.*/)?\\.\\.?(/|$))[^\\u0000-\\u001f\\u2028\\u2029]+(?<!/)$',
      maxLength: 1024,
      expected: 'a file name or path without . or .. segments',
      description: 'File name or absolute path; the source by default.',
    }),
  ),
  env: Type.Optional(
    Type.String({
      pattern: '^(?!__proto__$)[A-Za-z_]\\w{0,127}$',
      expected: 'a variable name of letters, digits and _',
      description: 'Deliver it in this environment variable instead of a file.',
    }),
  ),
  uid: OwnerId('Owner of the file.'),
  gid: OwnerId('Group of the file.'),
  mode: Type.Optional(
    Type.String({
      pattern: '^0?[0-7]{3}$',
      expected: "octal permissions in quotes, such as '0400'",
      description: "Octal permissions; '0444' by default.",
    }),
  ),
});
export type SecretReference = Static<typeof Reference>;

const References = Type.Optional(Type.Array(Reference, { maxItems: MAX_REFERENCES }));
export const SECRET_SPEC_FIELDS = { secrets: References, configs: References };

const DocumentReferences = (description: string) =>
  Type.Optional(
    Type.Array(Type.Union([SecretName, Reference], { expected: 'a name, or {source, target, env, uid, gid, mode}' }), {
      maxItems: MAX_REFERENCES,
      description,
    }),
  );
export const SECRET_DOCUMENT_FIELDS = {
  secrets: DocumentReferences('Secrets to deliver, by default as /run/secrets/NAME.'),
  configs: DocumentReferences('Configs to deliver, by default as /NAME.'),
};

type SpecFields = Static<Type.TObject<typeof SECRET_SPEC_FIELDS>>;

type KindReference = SecretReference & { readonly kind: SecretKind };

/** Those that the task gets as files or variables. */
export const deliveredReferences = (spec: SpecFields): KindReference[] =>
  SECRET_KINDS.flatMap((kind) => (spec[`${kind}s`] ?? []).map((reference) => ({ ...reference, kind })));

/** With the passwords of its shares, which only the peer reads. */
export const referencesOf = (spec: SpecFields & Pick<ContainerOptions, 'shares'>): KindReference[] => [
  ...deliveredReferences(spec),
  ...(spec.shares ?? []).flatMap(({ password }) => (password ? { kind: 'secret' as const, source: password } : [])),
];

/** The file's path in a container. */
export const targetPath = (kind: SecretKind, { source, target = source }: SecretReference): string =>
  cleanPath(kind === 'secret' && !target.startsWith('/') ? `/run/secrets/${target}` : target);

export function readSecretFields(doc: Static<Type.TObject<typeof SECRET_DOCUMENT_FIELDS>>): SpecFields {
  const fields: SpecFields = {};
  for (const field of ['secrets', 'configs'] as const) {
    const entries = (doc[field] ?? []).filter((entry) => entry !== null);
    if (entries.length > 0)
      fields[field] = entries.map((entry) => (typeof entry === 'string' ? { source: entry } : entry));
  }
  return fields;
}

interface TargetFields extends SpecFields, Pick<ContainerOptions, 'binds' | 'shares' | 'tmpfs' | 'tmpfsVolumes'> {
  readonly runtime: 'docker' | 'process';
  readonly env: Readonly<Record<string, string>>;
  readonly volumes: readonly { readonly path: string }[];
  readonly socketView?: false | readonly string[];
}

/** Each path and each variable has one source. */
export function targetIssues(spec: TargetFields): FieldIssue[] {
  const issues: FieldIssue[] = [];
  const taken = new Set([...spec.volumes.map(({ path }) => cleanPath(path)), ...Object.keys(spec.env)]);
  const take = (path: string, target: string): void => {
    if (taken.has(target)) issues.push({ path, message: `${target} is given twice` });
    taken.add(target);
  };
  for (const { target } of spec.binds ?? []) take('binds', target);
  for (const { target } of spec.shares ?? []) take('shares', target);
  for (const { target } of spec.tmpfsVolumes ?? []) take('tmpfsVolumes', cleanPath(target));
  for (const target of spec.socketView || []) take('socketView', target);
  for (const entry of spec.tmpfs ?? []) take('tmpfs', tmpfsPath(entry));
  for (const { kind, source, env, ...file } of deliveredReferences(spec)) {
    const path = `${kind}s`;
    take(path, env ?? targetPath(kind, { source, ...file }));
    if (env !== undefined && Object.keys(file).length > 0)
      issues.push({
        path,
        message: `${source}: env excludes target, uid, gid and mode; list it twice to get a file too`,
      });
    if (spec.runtime === 'process' && file.target?.includes('/'))
      issues.push({
        path,
        message: `${source}: expected a plain file name; a process finds it in $TASKORG_${path.toUpperCase()}`,
      });
  }
  return issues;
}

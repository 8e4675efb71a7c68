import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';

// Commands that run around a container's start and stop. src/features/applications/lifecycle-hooks runs them.

/** How long all `preStop` hooks of a replica may take. Its stop grace begins afterwards. */
export const PRE_STOP_MS = 60_000;
const MAX_HOOKS = 16;

const Words = (minItems: number, description: string) =>
  Type.Array(Type.String({ maxLength: 32_768 }), { minItems, maxItems: 256, description });
const OPTIONS = {
  user: Type.Optional(Type.String({ maxLength: 64, description: 'The user that runs it.' })),
  workdir: Type.Optional(Type.String({ maxLength: 4096, description: 'Its working directory.' })),
  privileged: Type.Optional(Type.Boolean({ description: "All capabilities. Needs the machine's allow-list." })),
};

const Hook = Closed({ command: Words(1, 'The program and its arguments.'), ...OPTIONS });
export type Hook = Static<typeof Hook>;

const Step = Closed({
  command: Type.Optional(Words(0, "Arguments for the image's entrypoint.")),
  image: Type.Optional(Type.String({ minLength: 1, maxLength: 512, description: "The task's image by default." })),
  ...OPTIONS,
});
export type Step = Static<typeof Step>;

/** Since version 15. */
export const HOOK_FIELDS = {
  preStart: Type.Optional(
    Type.Array(Step, {
      maxItems: MAX_HOOKS,
      description:
        'Containers with its mounts and network that must exit with 0 before a new version starts, or a stopped task. The variable TASKORG_PRE_START_0_NAME is NAME for the first alone.',
    }),
  ),
  postStart: Type.Optional(
    Type.Array(Hook, {
      maxItems: MAX_HOOKS,
      description:
        'Commands to run in a container once it has started. Their variables begin with TASKORG_POST_START_.',
    }),
  ),
  preStop: Type.Optional(
    Type.Array(Hook, {
      maxItems: MAX_HOOKS,
      description:
        'Commands to run in a container before its stop signal. Their variables begin with TASKORG_PRE_STOP_.',
    }),
  ),
};
export type Hooks = Static<Type.TObject<typeof HOOK_FIELDS>>;

/** The Compose key of each field. */
export const HOOK_KEYS = { preStart: 'pre_start', postStart: 'post_start', preStop: 'pre_stop' } as const;
export type HookKind = keyof typeof HOOK_KEYS;
export const HOOK_KINDS = Object.keys(HOOK_KEYS) as HookKind[];

type Env = Readonly<Record<string, string>>;
const HOOK_VARIABLE = /^TASKORG_(PRE_START|POST_START|PRE_STOP)_\d+_/;

/** A hook's variables are kept in the task's `env` under this prefix, so that they are encrypted and hidden like the others. */
export const hookEnvPrefix = (kind: HookKind, index: number): string =>
  `TASKORG_${HOOK_KEYS[kind].toUpperCase()}_${index}_`;

/** The variables that only this hook gets. */
export function hookEnv(env: Env, kind: HookKind, index: number): Env {
  const prefix = hookEnvPrefix(kind, index);
  const own = Object.entries(env).filter(([name]) => name.startsWith(prefix));
  return Object.fromEntries(own.map(([name, value]) => [name.slice(prefix.length), value]));
}

/** The variables that the task's own container gets. */
export const containerEnv = (env: Env): Env =>
  Object.fromEntries(Object.entries(env).filter(([name]) => !HOOK_VARIABLE.test(name)));

export const hasPrivilegedHook = (spec: Hooks): boolean =>
  HOOK_KINDS.some((kind) => spec[kind]?.some(({ privileged }) => privileged));

/** How long a graceful stop may take. */
export const stopTimeMs = (spec: Hooks & { readonly stopGraceMs: number }, graceMs = spec.stopGraceMs): number =>
  graceMs + (spec.preStop === undefined ? 0 : PRE_STOP_MS);

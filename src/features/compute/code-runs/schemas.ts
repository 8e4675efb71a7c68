import { type Static, Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes, formatDuration, parseBytes, parseDurationMs } from '#model/human-units.ts';
import { registryOf, repositoryOf } from '#model/image-reference.ts';
import { Closed, Null, Whole } from '#model/record-schemas.ts';
import { LANGUAGE_NAMES, languageOf, presetCommands } from './document.ts';
import {
  CaseResult,
  CODE_LIMITS,
  COMPARISONS,
  Executor,
  FILE_NAMES,
  MIB,
  OutputFile,
  oneOf,
  type Phase,
  PhaseResult,
  RunSpec,
  STATUSES,
} from './model.ts';

const text = (description: string, options: object = {}) => Type.Optional(Type.String({ description, ...options }));
const Size = Type.Optional(
  Type.Union([Type.String(), Type.Integer()], { description: 'bytes, or a size such as 64m' }),
);

const Content = { text: text('UTF-8 content'), base64: text('binary content, instead of text') };
const FileUpload = Closed({
  name: text('name of a single file; omit it for a zip', { minLength: 1, maxLength: 255 }),
  ...Content,
});
export type FileUpload = Static<typeof FileUpload>;

const PhaseRequest = Closed({
  command: text("run by /bin/sh; default: the language's", { minLength: 1, maxLength: 4096 }),
  timeout: text('elapsed time, such as 10s'),
  cpuTime: text('CPU time of all threads and processes, such as 2s'),
  memory: Size,
  disk: Size,
  output: Size,
  processes: Type.Optional(Whole(1, 1024)),
});

const CaseRequest = Closed({
  name: text('default: its number, from 1'),
  stdin: Type.Optional(Closed(Content)),
  expected: Type.Optional(Closed(Content)),
});
export type CaseRequest = Static<typeof CaseRequest>;

export const RunRequest = Closed({
  source: FileUpload,
  compile: Type.Optional(PhaseRequest),
  execute: Type.Optional(PhaseRequest),
  language: Type.Optional(oneOf(LANGUAGE_NAMES)),
  cases: Type.Optional(Type.Array(CaseRequest, { minItems: 1, maxItems: CODE_LIMITS.cases })),
  compare: Type.Optional(oneOf(COMPARISONS)),
  outputs: Type.Optional(
    Type.Array(Type.String({ maxLength: 255 }), {
      maxItems: CODE_LIMITS.outputPatterns,
      description: 'shell patterns of the files to keep',
    }),
  ),
  stdin: Type.Optional(Closed(Content)),
  data: Type.Optional(Closed({ base64: Type.String({ description: 'a zip' }) })),
  image: text('run in a container of this image', {
    maxLength: 512,
    pattern: '^(?!.*\\.\\.)[A-Za-z0-9][\\w.:/@-]*$',
  }),
  user: text('a label to search by', { maxLength: 128 }),
});
export type RunRequest = Static<typeof RunRequest>;

export const RunView = Type.Object({
  id: Type.String(),
  status: oneOf(STATUSES),
  message: Type.String({ description: 'why it waits, why an attempt was lost, or which output files were not kept' }),
  tooLarge: Type.Optional(Type.Literal(true, { description: 'it waits because no machine offers enough memory' })),
  spec: RunSpec,
  node: Null(Type.String()),
  attempt: Whole(),
  submittedAt: Type.Number(),
  finishedAt: Null(Type.Number()),
  compile: Null(PhaseResult),
  execute: Null(PhaseResult),
  cases: Type.Optional(Type.Array(CaseResult)),
  outputs: Type.Optional(Type.Array(OutputFile)),
  files: Type.Array(Type.Object({ name: oneOf(FILE_NAMES), sizeBytes: Whole(), nodes: Type.Array(Type.String()) })),
});
export type RunView = Static<typeof RunView>;

export const SearchQuery = Closed({
  id: text('start of the id'),
  user: text('exact user'),
  status: Type.Optional(oneOf(STATUSES)),
  since: text(
    "submitted at or after: a time as for the CLI, such as 2026-01-31T12:00Z or 10m; without a zone it is the peer's local time",
  ),
  until: text('submitted at or before'),
  order: Type.Optional(oneOf(['newest', 'oldest'])),
  limit: Type.Optional(Whole(1, 500)),
  page: Type.Optional(Whole(1)),
});
export type SearchQuery = Static<typeof SearchQuery>;

export const RunPage = Type.Object({ items: Type.Array(RunView), total: Whole(), page: Whole(), pages: Whole() });
export type RunPage = Static<typeof RunPage>;

export const Executors = Type.Object({
  items: Type.Array(
    Type.Object({
      node: Type.String(),
      available: Type.Boolean({ description: 'alive and not drained, so it is given runs' }),
      ...Executor.properties,
      usedSlots: Whole(),
      usedMemoryBytes: Whole(),
      runs: Type.Array(Type.String(), { description: 'ids of the runs in its slots' }),
    }),
  ),
  waiting: Type.Integer({ description: 'runs that have no slot yet' }),
});
export type Executors = Static<typeof Executors>;

export const AllowedImages = Type.Object({ items: Type.Array(Type.Object({ image: Type.String() })) });
export type AllowedImages = Static<typeof AllowedImages>;

export const invalid = (field: string, message: string) => new TaskOrgError('invalid_input', `${field}: ${message}`);
export const tooLarge = (field: string, limitBytes: number) =>
  new TaskOrgError('too_large', `${field} exceeds the limit of ${formatBytes(limitBytes)}`, {
    hint: 'leave out files that are not needed, or put them in an image',
  });

export const PHASE_DEFAULTS = {
  compile: { timeout: '30s', memory: '512m', disk: '128m', output: '1m', processes: 64 },
  execute: { timeout: '10s', memory: '256m', disk: '128m', output: '1m', processes: 64 },
} as const;

const MAX_TIME_MS = 3_600_000;

function toMs(field: string, duration: string): number {
  const ms = Math.round(parseDurationMs(duration) ?? 0);
  if (ms < 1 || ms > MAX_TIME_MS) throw invalid(field, 'expected a duration from 1ms to 1h, such as 10s');
  return ms;
}

function toPhase(name: keyof typeof PHASE_DEFAULTS, request: Static<typeof PhaseRequest> = {}, command = ''): Phase {
  const phase = { ...PHASE_DEFAULTS[name], command, ...request };
  const size = (field: 'memory' | 'disk' | 'output', min: number, max: number): number => {
    const bytes = parseBytes(phase[field]) ?? 0;
    if (bytes >= min && bytes <= max) return bytes;
    throw invalid(`${name}.${field}`, `expected a size from ${formatBytes(min)} to ${formatBytes(max)}`);
  };
  const cpuMs = phase.cpuTime === undefined ? undefined : toMs(`${name}.cpuTime`, phase.cpuTime);
  // The default time limit must not end a program that has CPU time left, even on a busy machine.
  const leastMs = request.timeout === undefined ? Math.min(3 * (cpuMs ?? 0), MAX_TIME_MS) : 0;
  const timeoutMs = Math.max(toMs(`${name}.timeout`, phase.timeout), leastMs);
  if (phase.command.trim() === '' || phase.command.includes('\0'))
    throw invalid(`${name}.command`, 'expected a shell command');
  return {
    command: phase.command,
    timeoutMs,
    ...(cpuMs !== undefined && { cpuMs }),
    processes: phase.processes,
    memoryBytes: size('memory', 16 * MIB, MIB * MIB),
    diskBytes: size('disk', MIB, 4096 * MIB),
    outputBytes: size('output', 1, CODE_LIMITS.outputBytes),
  };
}

/** As for Docker, only the registry's host and the tag may have capitals. */
export function checkImageName(field: string, image: string): void {
  const [first = '', ...rest] = repositoryOf(image).split('/');
  const path = rest.length > 0 && registryOf(image) === first ? rest : [first, ...rest];
  if (!path.every((part) => /^[a-z0-9]+(?:(?:\.|__?|-+)[a-z0-9]+)*$/.test(part)))
    throw invalid(field, `${image} is not a valid image name; use lower-case letters and digits, joined by . _ - or /`);
}

/** A preset applies if the request names a language or has no command to execute. */
function presetOf({ language, source, execute }: RunRequest) {
  if (language === undefined && execute?.command !== undefined) return undefined;
  const name = language ?? languageOf(source.name ?? '');
  if (name !== undefined) return presetCommands(name, source.name);
  throw invalid(
    'language',
    `cannot be told from ${source.name ?? 'a directory or zip'}; name one of ${LANGUAGE_NAMES.join(', ')}, or give the command to execute`,
  );
}

function toPattern(pattern: string): string {
  const parts = pattern.split('/').filter((part) => part !== '' && part !== '.');
  if (pattern.startsWith('/') || parts.length === 0 || parts.includes('..') || pattern.includes('\0'))
    throw invalid('outputs', `expected a path or pattern inside the working directory, not ${JSON.stringify(pattern)}`);
  if (pattern.includes('**'))
    throw invalid('outputs', '** is not supported; name a directory to keep all that is in it');
  return parts.join('/');
}

export const caseName = ({ name }: CaseRequest, index: number): string => name ?? String(index + 1);

function checkCases({ cases, stdin, compare }: RunRequest, { timeoutMs }: Phase): void {
  if (cases === undefined) {
    if (compare !== undefined) throw invalid('compare', 'it needs cases');
    return;
  }
  if (stdin) throw invalid('stdin', 'each case has its own; give either stdin or cases');
  const names = cases.map(caseName);
  for (const [index, name] of names.entries()) {
    if (!/^\w[\w.+-]{0,63}$/.test(name))
      throw invalid(
        'cases',
        `expected a name of up to 64 letters, digits and _ . + -, not ${JSON.stringify(name.slice(0, 80))}`,
      );
    if (names.indexOf(name) !== index) throw invalid('cases', `${name} occurs twice; rename one`);
  }
  if (cases.length * timeoutMs > CODE_LIMITS.casesMs)
    throw invalid(
      'cases',
      `${cases.length} cases of up to ${formatDuration(timeoutMs)} could take more than 1h; lower the timeout`,
    );
}

export function toSpec(request: RunRequest): RunSpec {
  const { cases, compare = 'lines', outputs = [] } = request;
  const preset = presetOf(request);
  // Limits for a compilation that the language does not need are ignored.
  const compiles = preset ? (request.compile?.command ?? preset.compile) : request.compile;
  const execute = toPhase('execute', request.execute, preset?.execute);
  checkCases(request, execute);
  return {
    user: request.user ?? '',
    image: request.image ?? null,
    sourceName: request.source.name ?? null,
    compile: compiles ? toPhase('compile', request.compile, preset?.compile) : null,
    execute,
    ...(outputs.length > 0 && { outputs: outputs.map(toPattern) }),
    ...(cases && { cases: { count: cases.length, compare } }),
  };
}

import type { FieldIssue } from './errors.ts';
import { parseDurationMs } from './human-units.ts';
import type { TaskDocument } from './task-document-schema.ts';
import { shellWords } from './shell-words.ts';
import type { HealthCheck, TaskSpec } from './task-spec.ts';

type HealthDocument = NonNullable<TaskDocument['healthCheck']>;
type HealthFields = Pick<TaskSpec, 'healthCheck' | 'imageHealthCheck'>;
type Timing = Partial<Omit<HealthCheck, 'check'>>;

const DEFAULT_TIMING = { intervalMs: 10_000, timeoutMs: 3_000, retries: 3, startPeriodMs: 0 };
const MAX_WORDS = 64;
const SHELL = ['/bin/sh', '-c'];
const SHELL_BUILTINS = new Set(['!', '.', ':', '[[', 'cd', 'command', 'eval', 'exec', 'exit', 'source', 'type']);

export function readHealth(
  doc: HealthDocument | undefined,
  runtime: TaskSpec['runtime'],
  issues: FieldIssue[],
): HealthFields {
  if (doc === undefined) return {};
  const given = (['command', 'http', 'tcp'] as const).filter((key) => doc[key] !== undefined);
  const isNone = Array.isArray(doc.command) && doc.command[0] === 'NONE';
  if (doc.disable === true || isNone) {
    if (given.length > (isNone ? 1 : 0))
      issues.push({ path: 'healthCheck', message: `is disabled, but also has ${given.at(-1)}; remove one of the two` });
    return runtime === 'docker' ? { imageHealthCheck: 'off' } : {};
  }
  const timing = readTiming(doc);
  if (given.length === 0 && runtime === 'docker')
    return Object.keys(timing).length > 0 ? { imageHealthCheck: timing } : {};
  if (given.length !== 1) {
    const found = given.join(' and ') || 'none';
    issues.push({ path: 'healthCheck', message: `expected one of command, http and tcp, found ${found}` });
    return {};
  }
  const check = readCheck(doc, issues);
  return check === undefined ? {} : { healthCheck: { check, ...DEFAULT_TIMING, ...timing } };
}

const readTiming = ({ interval, timeout, retries, startPeriod, startInterval }: HealthDocument): Timing => ({
  ...(startInterval === undefined ? {} : { startIntervalMs: parseDurationMs(startInterval) ?? 0 }),
  ...(interval === undefined ? {} : { intervalMs: parseDurationMs(interval) ?? 0 }),
  ...(timeout === undefined ? {} : { timeoutMs: parseDurationMs(timeout) ?? 0 }),
  ...(retries === undefined ? {} : { retries }),
  ...(startPeriod === undefined ? {} : { startPeriodMs: parseDurationMs(startPeriod) ?? 0 }),
});

function readCheck(doc: HealthDocument, issues: FieldIssue[]): HealthCheck['check'] | undefined {
  if (doc.command !== undefined) return { type: 'command', command: readCommand(doc.command, issues) };
  if (doc.tcp !== undefined) return { type: 'tcp', port: typeof doc.tcp === 'number' ? doc.tcp : doc.tcp.port };
  if (typeof doc.http === 'object') return { type: 'http', port: doc.http.port, path: doc.http.path ?? '/' };
  const m = /^:?(\d{1,5})(\/\S*)?$/.exec(String(doc.http ?? ''));
  const port = Number(m?.[1] ?? 0);
  if (m && port >= 1 && port <= 65535) return { type: 'http', port, path: m[2] ?? '/' };
  issues.push({
    path: 'healthCheck.http',
    message: `expected a port and path such as '80/health', found '${doc.http}'`,
  });
  return undefined;
}

function readCommand(value: string | string[], issues: FieldIssue[]): string[] {
  const refuse = (message: string): string[] => {
    issues.push({ path: 'healthCheck.command', message });
    return [];
  };
  const split = typeof value === 'string' ? shellWords(value) : { ok: true as const, words: commandOfTest(value) };
  if (!split.ok) return refuse(`expected a command line or a list of texts: ${split.error}`);
  const [program] = split.words;
  if (program === undefined) return refuse('expected a command, found nothing');
  if (typeof value === 'string' && needsShell(value, program)) return [...SHELL, value];
  return split.words.length > MAX_WORDS ? refuse(`expected at most ${MAX_WORDS} words`) : split.words;
}

/** The argv of a list that may start with Docker's `CMD` or `CMD-SHELL`. */
export function commandOfTest(test: readonly string[], shell: readonly string[] = SHELL): string[] {
  const [prefix, ...rest] = test;
  if (prefix === 'CMD-SHELL') return rest.length === 0 ? [] : [...shell, ...rest];
  return prefix === 'CMD' ? rest : [...test];
}

/** Plain words run directly, so that they also work in an image without a shell. */
function needsShell(line: string, program: string): boolean {
  // Of quoted and escaped text, only an expansion within double quotes is syntax.
  const unquoted = line
    .trim()
    .replace(/\\.|'[^']*'|"((?:\\.|[^"\\])*)"/gs, (_, inner: string | undefined) =>
      /[$`]/.test(inner?.replace(/\\./gs, '') ?? '') ? '$' : '_',
    );
  return (
    SHELL_BUILTINS.has(program) ||
    /[|&;<>()$`*?[\n]|(^|\s)[~#]|^\w+=/.test(unquoted.replace(/(:\/\/)[\w./:?=%[\]-]*/g, '$1'))
  );
}

/** The inverse of `readHealth`. */
export function healthDocumentOf(
  healthCheck: TaskSpec['healthCheck'],
  ofImage: TaskSpec['imageHealthCheck'],
): Pick<TaskDocument, 'healthCheck'> {
  if (healthCheck !== undefined) {
    const { check } = healthCheck;
    const { type, ...target } = check;
    return {
      healthCheck: { [type]: check.type === 'command' ? check.command : target, ...timingDocument(healthCheck) },
    };
  }
  if (ofImage === undefined) return {};
  return { healthCheck: ofImage === 'off' ? { disable: true } : timingDocument(ofImage) };
}

const timingDocument = ({
  intervalMs,
  timeoutMs,
  retries,
  startPeriodMs,
  startIntervalMs,
}: Timing): HealthDocument => ({
  ...(startIntervalMs === undefined ? {} : { startInterval: `${startIntervalMs}ms` }),
  ...(intervalMs === undefined ? {} : { interval: `${intervalMs}ms` }),
  ...(timeoutMs === undefined ? {} : { timeout: `${timeoutMs}ms` }),
  ...(retries === undefined ? {} : { retries }),
  ...(startPeriodMs === undefined ? {} : { startPeriod: `${startPeriodMs}ms` }),
});

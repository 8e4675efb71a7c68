import { Compile } from 'typebox/compile';
import { parseConstraint } from './constraint.ts';
import type { FieldIssue } from './errors.ts';
import { foreignIssues } from './foreign-documents.ts';
import { parseBytes, parseDurationMs } from './human-units.ts';
import { LIMITS } from './limits.ts';
import { checkValue, isRecord, joinPath, MAX_ISSUES } from './schema-check.ts';
import { coerceValue } from './schema-coerce.ts';
import { didYouMean } from './suggest.ts';
import { readBackup } from './task-document-backup.ts';
import { readEnv } from './task-document-env.ts';
import { readPorts } from './task-document-ports.ts';
import { readReplication } from './task-document-replication.ts';
import { REPLICATED_BACKUP_EVERY_MS, replicationIssues } from './task-replication.ts';
import { TaskDocument } from './task-document-schema.ts';
import { asksForBackup, readWords } from './task-document-words.ts';
import { NAME_PATTERN, TaskSpec } from './task-spec.ts';
import { readDevices } from './devices.ts';
import { DEFAULT_STOP_SIGNAL } from './stop-signal.ts';
import { readHealth } from './task-document-health.ts';
import { readStackFields } from './task-stack.ts';
import { readDomains } from './task-document-domains.ts';
import { readCpus } from './cpuset.ts';
import { resourceIssues } from './task-resources.ts';
import { withNetworking } from './task-network.ts';
import { foldersOf, isReproducible, mountIssues } from './task-mounts.ts';
import { namespaceIssues } from './task-namespaces.ts';
import { pinningHostPaths, withoutReadData } from './host-access.ts';
import { writesSharedStorage } from './shares.ts';
import { readContainerOptions } from './task-container.ts';
import { readSecretFields, targetIssues } from './task-secrets.ts';
import { readUpdatePolicy } from './update-policy.ts';
import { withSocketView } from './task-socket-view.ts';

// From the task document that people write to the TaskSpec that the cluster keeps: units resolved, defaults filled in,
// and everything that is wrong said at once.

export type TaskDocumentResult =
  { readonly ok: true; readonly spec: TaskSpec } | { readonly ok: false; readonly issues: FieldIssue[] };

const SIGNALS = [
  'SIGTERM',
  'SIGINT',
  'SIGQUIT',
  'SIGHUP',
  'SIGKILL',
  'SIGUSR1',
  'SIGUSR2',
  'SIGWINCH',
  'SIGABRT',
  'SIGALRM',
  'SIGCONT',
  'SIGSTOP',
  'SIGPWR',
];
/** Docker's own minimum. */
const DOCKER_MEMORY_MIN = 6 * 1024 * 1024;

const specValidator = Compile(TaskSpec);

/**
 * Reads one task document (already parsed from YAML or JSON). `source` names where it came from and is put after each
 * message. Never throws.
 */
export function parseTaskDocument(document: unknown, source?: string): TaskDocumentResult {
  const input = coerceValue(TaskDocument, document);
  const foreign = foreignIssues(document);
  const issues = foreign ?? checkValue(TaskDocument, input);
  // Once the list is full, the remaining fields are unchecked and cannot be read.
  if (!foreign && isRecord(input) && issues.length < MAX_ISSUES) {
    // Fields whose shape is wrong are already reported; the others are read all the same, so that all is said at once.
    const doc = soundFields(input, issues);
    const spec = withSocketView(withNetworking(readDocument(doc, input, issues), doc, issues), doc, issues);
    issues.push(...targetIssues(spec));
    if (issues.length === 0) {
      issues.push(...mountIssues(spec), ...namespaceIssues(spec), ...replicationIssues(spec));
      for (const e of specValidator.Check(spec) ? [] : specValidator.Errors(spec))
        issues.push({ path: pointerPath(e.instancePath), message: e.message });
      if (new TextEncoder().encode(JSON.stringify(spec)).length > LIMITS.taskSpecBytes) {
        issues.push({
          path: '',
          message: `is too large: a task document may hold ${LIMITS.taskSpecBytes / 1024} KiB; put larger data into the image or a volume`,
        });
      }
    }
    if (issues.length === 0) return { ok: true, spec };
  }
  return {
    ok: false,
    issues: issues
      .slice(0, MAX_ISSUES)
      .map((i) => (source === undefined ? i : { ...i, message: `${i.message} (${source})` })),
  };
}

type Doc = Partial<TaskDocument>;

/** The fields without shape issues; of lists, the entries without (the others become null, so that places stay right). */
function soundFields(input: Record<string, unknown>, issues: readonly FieldIssue[]): Doc {
  const wrong = new Set(issues.map((i) => /^[^.[]*(?:\[\d+\])?/.exec(i.path)?.[0] ?? ''));
  const entries = Object.entries(input).filter(([key]) => !wrong.has(key));
  return Object.fromEntries(
    entries.map(([key, value]) => [
      key,
      Array.isArray(value) ? value.map((v: unknown, i) => (wrong.has(`${key}[${i}]`) ? null : v)) : value,
    ]),
  ) as Doc;
}

/** `raw` is the document with its wrong fields: what decides a default must not be reported twice. */
function readDocument(doc: Doc, raw: Record<string, unknown>, issues: FieldIssue[]): TaskSpec {
  const runtime = doc.runtime ?? (raw.image === undefined ? 'process' : 'docker');
  const volumes = readVolumes(doc, issues);
  const withoutData = volumes.filter((volume) => isReproducible(volume) || volume.from !== undefined);
  const hasVolumes = Array.isArray(raw.volumes) && raw.volumes.length > withoutData.length;
  const replication = readReplication(doc.replication, issues);
  const hasData = hasVolumes || replication !== undefined;
  const everyMs = replication && REPLICATED_BACKUP_EVERY_MS;
  const backup = readBackup(doc.backup, runtime, hasData && doc.group === undefined, issues, everyMs);
  const command = readWords(doc.command, 'command', issues);
  const health = readHealth(doc.healthCheck, runtime, issues);
  const stopSignal = readSignal(doc.stopSignal, issues);
  const overridesImage = runtime === 'docker' && doc.stopSignal !== undefined && stopSignal === DEFAULT_STOP_SIGNAL;
  const memoryBytes = parseBytes(doc.memory ?? 0) ?? 0;
  const container = readContainerOptions(doc, runtime, issues);
  const cpus = readCpus(doc, issues);
  issues.push(...resourceIssues({ ...container, ...cpus, memoryBytes }));
  const labels = Object.entries(doc.labels ?? {}).map(([name, v]) => [name, typeof v === 'object' ? '' : String(v)]);
  checkWhatRuns(runtime, raw, command, memoryBytes, issues);
  const sharesVolumes = doc.group !== undefined || foldersOf({ volumes }).length > 0;
  const pinning = pinningHostPaths(doc.mode === 'global' ? withoutReadData(container) : container);
  const isSoleWriter = hasData || sharesVolumes || asksForBackup(raw.backup);
  return {
    name: doc.name ?? '',
    runtime,
    image: doc.image?.trim() ?? '',
    command,
    args: readWords(doc.args, 'args', issues),
    env: readEnv(doc.env, runtime, issues),
    workdir: doc.workdir ?? '',
    user: String(doc.user ?? ''),
    ...cpus,
    memoryBytes,
    ...(doc.reservations && {
      reservations: { cpus: doc.reservations.cpus ?? 0, memoryBytes: parseBytes(doc.reservations.memory) ?? 0 },
    }),
    ...(doc.gpus === 'all' ? { gpus: 1, allGpus: true as const } : { gpus: doc.gpus ?? 0 }),
    devices: readDevices(doc.devices, issues),
    ports: readPorts(doc.ports, runtime, issues),
    volumes,
    ...(doc.group === undefined ? {} : { group: doc.group }),
    ...(doc.runsWith === undefined ? {} : { runsWith: doc.runsWith }),
    replicas: doc.replicas ?? 1,
    ...(doc.update && { update: readUpdatePolicy(doc.update) }),
    ...readExitPolicy(doc, backup !== undefined && replication === undefined, issues),
    stopSignal,
    ...(overridesImage ? { stopSignalExplicit: true } : {}),
    stopGraceMs: parseDurationMs(doc.stopGrace ?? '10s') ?? 0,
    ...health,
    ...(doc.onUnhealthy !== undefined && { onUnhealthy: doc.onUnhealthy }),
    onPartition: doc.onPartition ?? (isSoleWriter || writesSharedStorage(container) ? 'stop' : 'keep'),
    ...(backup === undefined ? {} : { backup }),
    ...(replication && { replication }),
    onNodeLoss: doc.onNodeLoss ?? (pinning.length > 0 ? 'wait' : 'reschedule'),
    constraints: readConstraints(doc, issues),
    priority: doc.priority ?? 0,
    ...(doc.job === undefined ? {} : { job: doc.job }),
    ...readStackFields(doc, issues),
    ...container,
    ...readSecretFields(doc),
    ...readDomains(doc, issues),
    labels: Object.fromEntries(labels),
  };
}

function checkWhatRuns(
  runtime: string,
  raw: Record<string, unknown>,
  command: readonly string[],
  memoryBytes: number,
  issues: FieldIssue[],
): void {
  const hasCommand =
    raw.command !== undefined && (command.length > 0 || issues.some((i) => i.path.startsWith('command')));
  if (runtime === 'docker') {
    if (raw.image === undefined)
      issues.push({
        path: 'image',
        message: 'is required: expected an image such as nginx:1.27 (the runtime is docker)',
      });
    if (memoryBytes > 0 && memoryBytes < DOCKER_MEMORY_MIN)
      issues.push({ path: 'memory', message: 'expected at least 6m (Docker refuses less) or 0 for no limit' });
    return;
  }
  if (raw.image !== undefined) issues.push({ path: 'image', message: 'expected no image: the runtime is process' });
  if (!hasCommand) {
    const hint =
      raw.runtime === undefined
        ? 'an image (to run a container) or a command (to run a process)'
        : 'a command line or a list of texts (the runtime is process)';
    issues.push({ path: 'command', message: `is required: expected ${hint}` });
  }
}

function readVolumes(doc: Doc, issues: FieldIssue[]): TaskSpec['volumes'] {
  const volumes: TaskSpec['volumes'] = [];
  const paths = new Set<string>();
  for (const [i, value] of (doc.volumes ?? []).entries()) {
    if (value === null) continue;
    const at = joinPath('volumes', i);
    const volume = typeof value === 'string' ? readVolume(value) : { ...value, readOnly: value.readOnly ?? false };
    const problem = typeof volume === 'string' ? volume : volumeProblem(volume);
    if (typeof volume === 'string' || problem !== undefined) {
      issues.push({ path: at, message: problem ?? '' });
      continue;
    }
    if (paths.has(volume.path)) issues.push({ path: at, message: `two volumes at ${volume.path}` });
    paths.add(volume.path);
    volumes.push(volume);
  }
  return volumes;
}

function readVolume(text: string): TaskSpec['volumes'][number] | string {
  const parts = text.split(':');
  const [name = '', path = '', mode = 'rw'] = parts;
  if (parts.length === 1) {
    return name.startsWith('/')
      ? `expected NAME:PATH, found '${text}'; give the volume a name, such as data:${name}`
      : `expected NAME:PATH, found '${text}'; say where the task sees it, such as ${name || 'data'}:/data`;
  }
  if (parts.length > 3 || (mode !== 'ro' && mode !== 'rw'))
    return `expected NAME:PATH, NAME:PATH:ro or NAME:PATH:rw, found '${text}'`;
  return { name, path, readOnly: mode === 'ro' };
}

function volumeProblem(volume: TaskSpec['volumes'][number]): string | undefined {
  if (/^[./~\\]|^[A-Za-z]:\\|\//.test(volume.name)) {
    return `the path of the machine '${volume.name}' is refused: it would not move with the task; use a named volume such as data:${volume.path.startsWith('/') ? volume.path : '/data'}`;
  }
  if (!new RegExp(NAME_PATTERN).test(volume.name))
    return `expected a volume name of letters, digits, _ . and -, found '${volume.name}'`;
  if (!volume.path.startsWith('/') || volume.path === '/' || volume.path.split('/').includes('..')) {
    return `expected an absolute path other than / and without .., found '${volume.path}'`;
  }
  return undefined;
}

function readExitPolicy(doc: Doc, hasBackup: boolean, issues: FieldIssue[]): Pick<TaskSpec, 'restart' | 'autoRemove'> {
  if (doc.autoRemove !== true) return { restart: readRestart(doc.restart, issues) };
  const restart = readRestart(doc.restart ?? 'no', issues);
  if (restart.policy !== 'no')
    issues.push({ path: 'restart', message: 'conflicts with autoRemove (--rm); leave out one of them' });
  if (hasBackup)
    issues.push({
      path: 'autoRemove',
      message: 'would remove the task before its last backup; leave out autoRemove (--rm), or set backup to off',
    });
  return { restart, autoRemove: true };
}

function readRestart(value: Doc['restart'], issues: FieldIssue[]): TaskSpec['restart'] {
  const policy = {
    policy: 'always' as TaskSpec['restart']['policy'],
    maxAttempts: 0,
    backoffMs: 100,
    backoffCapMs: 30_000,
  };
  // A stopped task always stays stopped, so unless-stopped is the same as always.
  if (value === undefined || value === 'unless-stopped') return policy;
  if (value === false) return { ...policy, policy: 'no' };
  if (typeof value === 'string') {
    const m = /^(always|no|on-failure)(?::(\d{1,6}))?$/.exec(value.trim());
    if (m && (m[2] === undefined || m[1] === 'on-failure'))
      return { ...policy, policy: m[1] as 'always', maxAttempts: Number(m[2] ?? 0) };
    const hint = didYouMean(value, ['always', 'unless-stopped', 'no', 'on-failure']);
    issues.push({
      path: 'restart',
      message: `expected always, on-failure, on-failure:N or no, found '${value}'${hint}`,
    });
    return policy;
  }
  const backoffMs = parseDurationMs(value.backoff ?? '100ms') ?? 100;
  const cap = value.backoffCap === undefined ? Math.max(30_000, backoffMs) : (parseDurationMs(value.backoffCap) ?? 0);
  if (cap < backoffMs) issues.push({ path: 'restart.backoffCap', message: 'expected at least the back-off' });
  return {
    policy: value.policy === false ? 'no' : value.policy === 'unless-stopped' ? 'always' : (value.policy ?? 'always'),
    maxAttempts: value.maxAttempts ?? 0,
    backoffMs,
    backoffCapMs: cap,
  };
}

function readSignal(value: string | undefined, issues: FieldIssue[]): string {
  if (value === undefined) return 'SIGTERM';
  const upper = value.trim().toUpperCase();
  const name = upper.startsWith('SIG') ? upper : `SIG${upper}`;
  if (SIGNALS.includes(name) || /^SIGRTM(IN(\+\d{1,2})?|AX(-\d{1,2})?)$/.test(name)) return name;
  issues.push({
    path: 'stopSignal',
    message: `expected a signal such as SIGTERM, found '${value}'${didYouMean(name, SIGNALS)}`,
  });
  return 'SIGTERM';
}

function readConstraints(doc: Doc, issues: FieldIssue[]): string[] {
  const constraints: string[] = [];
  for (const [i, text] of (doc.constraints ?? []).entries()) {
    if (text === null) continue;
    const parsed = parseConstraint(text);
    if (parsed.ok) constraints.push(parsed.constraint.text);
    else issues.push({ path: joinPath('constraints', i), message: parsed.error });
  }
  for (const [name, value] of Object.entries(doc.nodeLabels ?? {})) {
    const parsed = parseConstraint(`node.labels.${name}==${value}`);
    if (parsed.ok) constraints.push(parsed.constraint.text);
    else issues.push({ path: joinPath('nodeLabels', name), message: 'expected a value that is not empty' });
  }
  if (constraints.length > 32)
    issues.push({ path: 'constraints', message: 'expected at most 32, nodeLabels included' });
  return constraints;
}

/** `/ports/0/host` -> `ports[0].host`. */
function pointerPath(pointer: string): string {
  return pointer
    .split('/')
    .slice(1)
    .reduce((path, part) => joinPath(path, /^\d+$/.test(part) ? Number(part) : part), '');
}

import { createInterface } from 'node:readline';
import { buffer } from 'node:stream/consumers';
import { ApiClient, resolveTarget } from '#client/api-client.ts';
import { type CommandOptions, type CommandResult, runCommand } from '#client/exec.ts';
import { type OutputOptions, readOutput } from '#client/output.ts';
import { queryString } from '#client/query-string.ts';
import { type TaskWaitOptions, untilTask, type WaitOptions } from '#client/wait.ts';
import type {
  ApiTokenView,
  AuditEntry,
  Identity,
  IssuedToken,
  Role,
  TokenRole,
} from '#features/cluster/api-access/model.ts';
import { chainClient } from '#features/compute/chains/client.ts';
import { architectureClient, strategyClient } from '#features/compute/strategies/client.ts';
import type { FileName } from '#features/compute/code-runs/model.ts';
import type { RunPage, RunRequest, RunView, SearchQuery } from '#features/compute/code-runs/schemas.ts';
import type {
  ComposeText,
  DeployView,
  StackChange,
  StackDetail,
  StackView,
} from '#features/applications/compose/schemas.ts';
import type { DomainView } from '#features/network/https-domains/schemas.ts';
import type {
  JobAccepted,
  JobDetail,
  JobDocument,
  JobPage,
  JobRerun,
  JobView,
  JobWhy,
  SchedulerView,
  SwarmDocument,
} from '#features/compute/jobs/schemas.ts';
import {
  type DownloadOptions,
  downloadJobFiles,
  listJobFiles,
  readJobFile,
  uploadInputs,
} from '#features/compute/job-files/client.ts';
import type { JobFileList } from '#features/compute/job-files/schemas.ts';
import { untilJobEnds } from '#features/compute/jobs/client.ts';
import type { SchedulerSettings } from '#features/compute/jobs/model.ts';
import type { RevisionView, RollbackView } from '#features/applications/rolling-updates/schemas.ts';
import type { SecretView } from '#features/applications/secrets/model.ts';
import type { ProcInfo, SysInfo, TelemetryPage, TelemetryQuery } from '#features/monitoring/telemetry/schemas.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskDocument } from '#model/task-document-schema.ts';
import type { LogChunk } from '#ports/runtime.ts';
import type {
  ChangeView,
  ClusterView,
  EventView,
  NodeView,
  StatsView,
  SubmitView,
  TaskDetail,
  TaskView,
  VerdictView,
  WhyView,
} from '#services/api/schemas.ts';
import type { SiteWhatIfView } from '#model/offsite-views.ts';
import type { BackupView, RestoreView, VolumeView, WhatIfView } from '#services/api/schemas-data.ts';

// What `import 'task-org'` gives. The types come from the schemas that the routes are checked against.

export { type ErrorCode, TaskOrgError } from '#model/errors.ts';
export type * from '#features/compute/chains/client.ts';
export type * from '#features/compute/strategies/client.ts';
export type * from '#model/offsite-views.ts';
export type * from '#services/api/schemas.ts';
export type * from '#services/api/schemas-data.ts';
export type { ApiTokenView, AuditEntry, ProcInfo, Role, RunRequest, RunView, SysInfo, TaskDocument, TokenRole };
export type { DeployView, JobDetail, JobDocument, JobView, RevisionView, SecretView, StackDetail, StackView };
export type { DomainView, DownloadOptions, JobFileList, JobRerun, JobWhy };
export type { CommandOptions, CommandResult, LogChunk, TaskWaitOptions, WaitOptions };

/** What is left out is found as the command line finds it. */
export interface ClientOptions {
  /** `https://host:port`, `http://127.0.0.1:port` or `unix:/path`. The first that answers is used. */
  readonly hosts?: readonly string[];
  readonly token?: string;
  /** CA certificate in PEM. */
  readonly ca?: string;
  readonly context?: string;
  readonly dataDir?: string;
}

interface LogOptions {
  readonly follow?: boolean;
  /** Only the last lines. */
  readonly tail?: number;
  /** Only the run, or the attempt, before the latest. */
  readonly previous?: boolean;
  readonly signal?: AbortSignal;
}
export interface TaskLogOptions extends LogOptions, Pick<OutputOptions, 'onMark'> {
  readonly slot?: number;
  readonly timestamps?: boolean;
  /** All kept runs, across restarts, moves and failovers. Otherwise only the present replica. */
  readonly history?: boolean;
}
export interface JobLogOptions extends LogOptions {
  /** Its name within the job; the first by default. */
  readonly task?: string;
  readonly attempt?: number;
}
export interface JobSubmitOptions {
  /** With an id of your own, a retry is safe. */
  readonly id?: string;
  /** Where the relative paths of `script`, `inputs` and `stdin` start; the current directory by default. */
  readonly directory?: string;
  readonly onProgress?: (sentBytes: number, totalBytes: number) => void;
}

/** How long a task that was just accepted may be unknown to this peer. */
const RECORD_WAIT_MS = 2000;

const path = (parts: TemplateStringsArray, ...names: string[]): string =>
  `/v1${String.raw(parts, ...names.map(encodeURIComponent))}`;

/** Methods reject with TaskOrgError. `get`, `json` and `stream` reach the routes that have no method here. */
export class TaskOrgClient extends ApiClient {
  constructor({ hosts: [host, ...fallbacks] = [], token, ca, ...flags }: ClientOptions = {}) {
    super({
      ...resolveTarget(host === undefined ? flags : { host }),
      ...(host !== undefined && { fallbacks }),
      ...(token !== undefined && { token }),
      ...(ca !== undefined && { ca }),
    });
  }

  readonly tasks = {
    list: (query: { all?: boolean } = {}): Promise<TaskView[]> => this.#list(`/v1/tasks${queryString(query)}`),
    get: (task: string): Promise<TaskDetail> => this.get(path`/tasks/${task}`),
    why: (task: string): Promise<WhyView> => this.get(path`/tasks/${task}/why`),
    stats: (): Promise<StatsView[]> => this.#list('/v1/stats'),
    /** Waits for the master's verdict. With an `id` of your own, a retry is safe. */
    submit: (document: TaskDocument, query: { id?: string } = {}): Promise<SubmitView> =>
      this.json('POST', `/v1/tasks${queryString(query)}`, document),
    /** Publishes it on the gossip topic; needs no master. */
    publish: (document: TaskDocument, query: { id?: string } = {}): Promise<SubmitView> =>
      this.json('POST', `/v1/publish${queryString(query)}`, document),
    verdict: (id: string): Promise<VerdictView> => this.get(path`/submissions/${id}`),
    update: (task: string, document: TaskDocument): Promise<ChangeView> =>
      this.json('PUT', path`/tasks/${task}`, document),
    start: (task: string): Promise<ChangeView> => this.json('POST', path`/tasks/${task}/start`),
    stop: (task: string): Promise<ChangeView> => this.json('POST', path`/tasks/${task}/stop`),
    restart: (task: string): Promise<ChangeView> => this.json('POST', path`/tasks/${task}/restart`),
    scale: (task: string, replicas: number): Promise<ChangeView> =>
      this.json('POST', path`/tasks/${task}/scale`, { replicas }),
    history: (task: string): Promise<RevisionView[]> => this.#list(path`/tasks/${task}/history`),
    rollback: (task: string, options: { to?: number; withData?: boolean } = {}): Promise<RollbackView> =>
      this.json('POST', path`/tasks/${task}/rollback`, options),
    remove: (task: string, query: { force?: boolean; volumes?: boolean } = {}): Promise<ChangeView> =>
      this.json('DELETE', path`/tasks/${task}` + queryString(query)),
    logs: (task: string, { signal, onMark, ...query }: TaskLogOptions = {}): AsyncGenerator<LogChunk> =>
      readOutput(this, path`/tasks/${task}/logs` + queryString(query), { signal, onMark }),
    /** Runs a command in a replica. An exit code other than 0 is a result, not an error. */
    exec: (task: string, command: readonly string[], options?: CommandOptions): Promise<CommandResult> =>
      runCommand(this, task, command, options),
    /** Resolves with undefined for an `autoRemove` task that finished and is gone. */
    wait: (task: string, options: TaskWaitOptions = {}): Promise<TaskView | undefined> =>
      untilTask(this, task, options, RECORD_WAIT_MS),
  };

  readonly nodes = {
    list: (): Promise<NodeView[]> => this.#list('/v1/nodes'),
    get: (node: string): Promise<NodeView> => this.get(path`/nodes/${node}`),
    whatIf: (node: string): Promise<WhatIfView> => this.get(path`/nodes/${node}/what-if`),
    /** The loss of every machine. */
    whatIfSite: (): Promise<SiteWhatIfView> => this.get('/v1/cluster/what-if'),
    drain: (node: string): Promise<ChangeView> => this.json('POST', path`/nodes/${node}/drain`),
    undrain: (node: string): Promise<ChangeView> => this.json('POST', path`/nodes/${node}/undrain`),
  };

  readonly volumes = {
    list: (query: { task?: string } = {}): Promise<VolumeView[]> => this.#list(`/v1/volumes${queryString(query)}`),
    backups: (query: { task?: string } = {}): Promise<BackupView[]> => this.#list(`/v1/backups${queryString(query)}`),
    restore: (volume: string, options: { backup?: string; stop?: boolean } = {}): Promise<RestoreView> =>
      this.json('POST', path`/volumes/${volume}/restore`, options),
  };

  readonly stacks = {
    list: (): Promise<StackView[]> => this.#list('/v1/stacks'),
    get: (stack: string): Promise<StackDetail> => this.get(path`/stacks/${stack}`),
    /** Takes the text of a Compose file without builds or relative binds. */
    deploy: (request: ComposeText): Promise<DeployView> => this.json('POST', '/v1/stacks', request),
    remove: (stack: string, query: { volumes?: boolean } = {}): Promise<StackChange> =>
      this.json('DELETE', path`/stacks/${stack}` + queryString(query)),
  };

  readonly domains = {
    list: (): Promise<DomainView[]> => this.#list('/v1/domains'),
  };

  readonly secrets = this.#values('/v1/secrets');
  readonly configs = this.#values('/v1/configs');

  readonly jobs = {
    /** Uploads the local files that the document names first. */
    submit: async (
      document: JobDocument | SwarmDocument,
      { id, directory, onProgress }: JobSubmitOptions = {},
    ): Promise<JobAccepted> =>
      this.json(
        'POST',
        `/v1/jobs${queryString({ id })}`,
        await uploadInputs(this, document, { baseDir: directory, onProgress }),
      ),
    /** One page; pass its `next` as `after` for the following one. */
    list: (
      query: { state?: JobView['state']; prefix?: string; limit?: number; after?: string } = {},
    ): Promise<JobPage> => this.get(`/v1/jobs${queryString(query)}`),
    /** With `waitMs` (at most 50,000), answers once the job has finished or that time has passed. */
    get: (job: string, query: { waitMs?: number } = {}): Promise<JobDetail> =>
      this.get(path`/jobs/${job}` + queryString(query)),
    cancel: (job: string): Promise<ChangeView> => this.json('POST', path`/jobs/${job}/cancel`),
    remove: (job: string, query: { force?: boolean } = {}): Promise<ChangeView> =>
      this.json('DELETE', path`/jobs/${job}` + queryString(query)),
    why: (job: string): Promise<JobWhy> => this.get(path`/jobs/${job}/why`),
    /** With an `id` of your own, a retry is safe. */
    rerun: (job: string, query: { failed?: boolean; id?: string } = {}): Promise<JobRerun> =>
      this.json('POST', path`/jobs/${job}/rerun` + queryString(query)),
    files: (job: string): Promise<JobFileList> => listJobFiles(this, job),
    /** One output, by its path in `files`. */
    readFile: (job: string, file: string): Promise<AsyncIterable<Uint8Array>> => readJobFile(this, job, file),
    /** Copies all outputs into a directory, and returns their number. */
    download: (job: string, directory: string, options?: DownloadOptions): Promise<number> =>
      downloadJobFiles(this, job, directory, options),
    /** Resolves once the job or the whole array has a result, also a bad one. */
    wait: (job: string, options?: WaitOptions): Promise<JobDetail> => untilJobEnds(this, job, options),
    logs: (job: string, { signal, ...query }: JobLogOptions = {}): AsyncGenerator<LogChunk> =>
      readOutput(this, path`/jobs/${job}/logs` + queryString(query), { signal }),
    /** Runs a command in a task of a running job: in `task`, or in its first. */
    exec: async (
      job: string,
      command: readonly string[],
      { task, ...options }: Omit<CommandOptions, 'slot'> & { readonly task?: string } = {},
    ): Promise<CommandResult> => runCommand(this, await this.#runningTask(job, task), command, options),
  };

  readonly scheduler = {
    get: (): Promise<SchedulerView> => this.get('/v1/scheduler'),
    set: (settings: Partial<SchedulerSettings>): Promise<SchedulerView> => this.json('PUT', '/v1/scheduler', settings),
  };

  readonly code = {
    run: (request: RunRequest): Promise<RunView> => this.json('POST', '/v1/code', request),
    get: (id: string, query: { wait?: boolean } = {}): Promise<RunView> =>
      this.get(path`/code/${id}` + queryString(query)),
    cancel: (id: string): Promise<RunView> => this.json('POST', path`/code/${id}/cancel`),
    search: (query: SearchQuery = {}): Promise<RunPage> => this.get(`/v1/code${queryString(query)}`),
    /** `query.path` names one file of a tar. */
    download: async (id: string, file: FileName, query: { path?: string } = {}): Promise<Uint8Array> =>
      buffer(await this.stream('GET', path`/code/${id}/files/${file}` + queryString(query))),
  };

  readonly chains = chainClient(this);
  readonly architectures = architectureClient(this);
  readonly strategies = strategyClient(this);

  readonly telemetry = {
    sysInfo: (query: Omit<TelemetryQuery, 'format' | 'task'> = {}): Promise<TelemetryPage<SysInfo>> =>
      this.get(`/v1/telemetry/sys_info${queryString(query)}`),
    procInfo: (query: Omit<TelemetryQuery, 'format'> = {}): Promise<TelemetryPage<ProcInfo>> =>
      this.get(`/v1/telemetry/proc_info${queryString(query)}`),
  };

  readonly tokens = {
    list: (): Promise<ApiTokenView[]> => this.#list('/v1/api-tokens'),
    create: (token: { name: string; role: TokenRole; expiresMs?: number; stacks?: string[] }): Promise<IssuedToken> =>
      this.json('POST', '/v1/api-tokens', token),
    revoke: (name: string): Promise<{ changed: boolean }> => this.json('DELETE', path`/api-tokens/${name}`),
  };

  cluster(): Promise<ClusterView> {
    return this.get('/v1/cluster');
  }

  whoami(): Promise<Identity> {
    return this.get('/v1/session');
  }

  audit(query: { since?: number } = {}): Promise<AuditEntry[]> {
    return this.#list(`/v1/audit${queryString(query)}`);
  }

  /** Past events, then new ones until the loop is left. */
  async *events(query: { since?: number } = {}): AsyncGenerator<EventView> {
    const input = await this.stream('GET', `/v1/events${queryString({ ...query, follow: true })}`);
    try {
      for await (const line of createInterface({ input })) if (line !== '') yield JSON.parse(line) as EventView;
    } finally {
      input.destroy();
    }
  }

  /** The same as `tasks.logs`. */
  logs(task: string, options: TaskLogOptions = {}): AsyncGenerator<LogChunk> {
    return this.tasks.logs(task, options);
  }

  async #runningTask(job: string, name: string | undefined): Promise<string> {
    const { name: found, state, tasks } = await this.jobs.get(job);
    if (found !== job)
      throw new TaskOrgError('invalid_input', `${job} is an array; name one of its jobs, such as ${found}`);
    const task = name === undefined ? tasks[0] : tasks.find((one) => one.name === name);
    if (task === undefined)
      throw new TaskOrgError(
        'not_found',
        `job ${job} has no task ${name}, only ${tasks.map((one) => one.name).join(', ')}`,
      );
    if (state !== 'running') throw new TaskOrgError('refused', `job ${job} does not run: its state is ${state}`);
    return task.task;
  }

  #values(route: string) {
    type Changed = Promise<{ name: string; changed: boolean }>;
    return {
      list: (): Promise<SecretView[]> => this.#list(route),
      create: (name: string, value: string | Uint8Array, options: { replace?: boolean } = {}): Changed =>
        this.json('POST', route, { name, data: Buffer.from(value).toString('base64'), ...options }),
      remove: (name: string): Changed => this.json('DELETE', `${route}/${encodeURIComponent(name)}`),
    };
  }

  async #list<T>(route: string): Promise<T[]> {
    return (await this.get<{ items: T[] }>(route)).items;
  }
}

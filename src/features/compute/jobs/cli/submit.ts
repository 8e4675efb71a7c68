import { existsSync } from 'node:fs';
import { dirname, isAbsolute, resolve } from 'node:path';
import type { Command } from 'commander';
import { Type } from 'typebox';
import { inputName, readInput } from '#adapters/host/text-file.ts';
import type { ApiClient } from '#client/api-client.ts';
import { formatTime } from '#model/dates.ts';
import { type FieldIssue, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { isRecord, MAX_ISSUES } from '#model/schema-check.ts';
import { formatOf, readSource } from '#model/yaml-source.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { JobDocument } from '../model/document-schema.ts';
import { parseJobDocument } from '../document.ts';
import { SwarmDocument } from '../model/restful-swarm.ts';
import { type FileJob, submissionOrder } from '../model/submission-order.ts';
import { jobPath, postJob, waitForJobs } from './requests.ts';

export interface ShipOptions {
  /** What the paths in the documents are relative to. */
  readonly baseDir: string;
  /** Whether to send standard input. Undefined: if it is meant for this command. */
  readonly stdin: boolean | undefined;
}

/** The part of the job-files feature in a submission. */
export interface FileShipper {
  isScript(word: string, mayBeRemote: boolean): Promise<boolean>;
  ship(client: ApiClient, documents: readonly unknown[], options: ShipOptions): Promise<unknown[]>;
}

const EitherForm = Type.Object({ ...JobDocument.properties, ...SwarmDocument.properties });

/** Every job of a file, each after its dependencies, checked before any is submitted. */
async function readJobFile(client: ApiClient, path: string, overrides: Record<string, unknown>): Promise<unknown[]> {
  const shown = inputName(path);
  const schema = Type.Union([EitherForm, Type.Array(EitherForm)]);
  const source = readSource(await readInput(path), { file: shown, format: formatOf(path), schema });
  const details: FieldIssue[] = source.ok ? [] : [...source.issues];
  const jobs: (FileJob & { readonly document: unknown; readonly report: (issue: FieldIssue) => void })[] = [];
  const names = new Set<string>();
  for (const { value, placeOf } of source.ok ? source.documents : [])
    for (const [i, one] of (Array.isArray(value) ? value : [value]).entries()) {
      if (details.length >= MAX_ISSUES) break;
      const report = (issue: FieldIssue): void => {
        const place = placeOf(Array.isArray(value) ? `[${i}].${issue.path}` : issue.path);
        details.push({ ...issue, message: `${issue.message} (${place})` });
      };
      const document = isRecord(one) ? { ...one, ...overrides } : one;
      const parsed = parseJobDocument(document, `unnamed-${jobs.length + 1}`);
      if (!parsed.ok) {
        for (const issue of parsed.issues) report(issue);
        continue;
      }
      if (names.has(parsed.spec.name)) report({ path: 'name', message: 'is given twice' });
      names.add(parsed.spec.name);
      jobs.push({ document, spec: parsed.spec, isSchedule: parsed.timetable !== undefined, report });
    }
  if (details.length + jobs.length === 0) details.push({ path: '', message: 'holds no job' });
  // A job with errors would look like a missing dependency.
  const { order, outside, issues } = submissionOrder(details.length === 0 ? jobs : []);
  for (const { position, message } of issues) jobs[position]?.report({ path: 'dependsOn', message });
  for (const [name, position] of outside)
    if (details.length < MAX_ISSUES && !(await client.get(jobPath(name)).catch(ignoreNotFound)))
      jobs[position]?.report({ path: 'dependsOn', message: `there is no job ${name} in this file or in the cluster` });
  if (details.length > 0)
    throw new TaskOrgError('invalid_input', `${shown} is invalid; nothing was submitted`, { details });
  return order.map((position) => jobs[position]?.document);
}

/** Refuses a wrong flag before anything is uploaded. */
function checkFlags(document: Record<string, unknown>): unknown {
  const parsed = parseJobDocument(document, 'unnamed');
  if (parsed.ok) return document;
  throw new TaskOrgError('invalid_input', 'the job document is invalid', {
    details: parsed.issues,
    hint: 'nothing was submitted; correct the fields and submit again',
  });
}

interface Submission extends ShipOptions {
  readonly documents: unknown[];
  /** Says what the first word was taken for, unless `-f` or `--` decided that. */
  readonly notice?: string;
}

async function documentsOf(
  client: ApiClient,
  words: readonly string[],
  command: Command,
  shipper: FileShipper,
): Promise<Submission> {
  const { file, wait, format, host, dataDir, context, cpusetCpus, volume, constraint, env, ...rest } = command.opts();
  const { input, output, stdin, ...same } = rest;
  // As with Docker, a variable without a value is taken from the environment.
  const variables = (env as string[]).flatMap((one) =>
    one.includes('=') ? one : process.env[one] === undefined ? [] : `${one}=${process.env[one]}`,
  );
  const all = {
    ...same,
    cpuset: cpusetCpus,
    volumes: volume,
    constraints: constraint,
    env: variables,
    inputs: input,
    outputs: output,
  };
  const fields = Object.fromEntries(
    Object.entries(all).filter(([, value]) => value !== undefined && !(Array.isArray(value) && value.length === 0)),
  );
  const [first = ''] = words;
  const fromFile = async (path: string) => {
    if (path === '-' && stdin) throw new TaskOrgError('invalid_input', '--stdin: standard input holds the job file');
    // Paths in flags are relative to the current directory, and those in the file to the file.
    const inputs = (input as string[]).map((one) => (isAbsolute(one) ? one : `${process.cwd()}/${one}`));
    const documents = await readJobFile(client, path, { ...fields, ...(inputs.length > 0 && { inputs }) });
    return { documents, baseDir: dirname(path), stdin: stdin === true };
  };
  if (file === undefined && words.length === 1 && !same.image && /^-$|\.(ya?ml|json)$/i.test(first))
    return {
      ...(await fromFile(first)),
      ...(first !== '-' && { notice: `submitting the job file ${resolve(first)}` }),
    };
  if (file !== undefined && words.length === 0) return fromFile(file);
  if (file !== undefined || (words.length === 0 && !same.image))
    throw new TaskOrgError('invalid_input', 'expected either a job file, or a command or --image', {
      hint: 'task-org job submit --help',
    });
  const dashes = process.argv.indexOf('--');
  const isBeforeDashes = words.length > (dashes < 0 ? 0 : process.argv.length - dashes - 1);
  const mayBeRemote = ['image', 'workdir', 'volumes'].some((name) => name in fields);
  if (isBeforeDashes && (await shipper.isScript(first, mayBeRemote)))
    return {
      documents: [checkFlags({ ...fields, script: first, args: words.slice(1) })],
      baseDir: '.',
      stdin,
      notice: `the job runs a copy of the local file ${resolve(first)}`,
    };
  // In `python -u main.py`, -u could be meant for either program.
  if (words.some((word, i) => word !== process.argv.at(i - words.length)))
    throw new TaskOrgError('invalid_input', `an option follows the command ${first}`, {
      hint: "put the job's options first, then --, then the command with its own options",
    });
  const local = words.slice(1).find((word) => !isAbsolute(word) && /\.\w+$/.test(word) && existsSync(word));
  if (local !== undefined && !mayBeRemote && !('inputs' in fields))
    note(`${local} is not shipped to the job; --input ${local} would do that`);
  return {
    documents: [checkFlags({ ...fields, [same.image ? 'args' : 'command']: words })],
    baseDir: '.',
    stdin,
    ...(isBeforeDashes && {
      notice: `the job uses ${first} of its ${same.image ? 'image' : 'machine'}, not a local file`,
    }),
  };
}

export async function submitJobs(
  client: ApiClient,
  words: readonly string[],
  command: Command,
  shipper: FileShipper,
): Promise<void> {
  const { wait, format } = command.opts<{ wait?: boolean; format: string }>();
  const names: string[] = [];
  const { documents, notice, ...options } = await documentsOf(client, words, command, shipper);
  const shipped = await shipper.ship(client, documents, options);
  if (notice !== undefined) note(notice);
  for (const document of shipped) {
    const accepted = await postJob(client, document);
    print(format === 'json' ? JSON.stringify(accepted) : accepted.name);
    printWarnings(accepted.warnings);
    if (accepted.nextAt === null) names.push(accepted.name);
    else note(`first run at ${formatTime(accepted.nextAt)}`);
  }
  if (wait) await waitForJobs(client, names);
}

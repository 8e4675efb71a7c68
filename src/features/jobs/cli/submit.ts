import type { Command } from 'commander';
import { Type } from 'typebox';
import { inputName, readInput } from '../../../adapters/host/text-file.ts';
import type { ApiClient } from '../../../client/api-client.ts';
import { type FieldIssue, TaskOrgError } from '../../../model/errors.ts';
import { isRecord, MAX_ISSUES } from '../../../model/schema-check.ts';
import { formatOf, readSource } from '../../../model/yaml-source.ts';
import { note, print, printWarnings, time } from '../../../terminal/output.ts';
import { JobDocument } from '../model/document-schema.ts';
import { parseJobDocument } from '../document.ts';
import { SwarmDocument } from '../model/restful-swarm.ts';
import { describeJob, exitCodeOf, postJob, waitForJob } from './requests.ts';

const EitherForm = Type.Object({ ...JobDocument.properties, ...SwarmDocument.properties });

/** Every job of a file, checked before any is submitted. */
async function readJobFile(path: string, overrides: Record<string, unknown>): Promise<unknown[]> {
  const shown = inputName(path);
  const schema = Type.Union([EitherForm, Type.Array(EitherForm)]);
  const source = readSource(await readInput(path), { file: shown, format: formatOf(path), schema });
  const details: FieldIssue[] = source.ok ? [] : [...source.issues];
  const documents: unknown[] = [];
  const names = new Set<string>();
  for (const { value, placeOf } of source.ok ? source.documents : [])
    for (const [i, one] of (Array.isArray(value) ? value : [value]).entries()) {
      if (details.length >= MAX_ISSUES) break;
      const document = isRecord(one) ? { ...one, ...overrides } : one;
      const parsed = parseJobDocument(document, `unnamed-${documents.push(document)}`);
      const issues = !parsed.ok
        ? parsed.issues
        : names.has(parsed.spec.name)
          ? [{ path: 'name', message: 'is given twice' }]
          : [];
      if (parsed.ok) names.add(parsed.spec.name);
      for (const issue of issues)
        details.push({
          ...issue,
          message: `${issue.message} (${placeOf(Array.isArray(value) ? `[${i}].${issue.path}` : issue.path)})`,
        });
    }
  if (details.length + documents.length === 0) details.push({ path: '', message: 'holds no job' });
  if (details.length > 0)
    throw new TaskOrgError('invalid_input', `${shown} is invalid; nothing was submitted`, { details });
  return documents;
}

async function documentsOf(words: readonly string[], command: Command): Promise<unknown[]> {
  const { file, wait, format, host, dataDir, context, cpusetCpus, volume, constraint, env, ...same } = command.opts();
  // As with Docker, a variable without a value is taken from the environment.
  const variables = (env as string[]).flatMap((one) =>
    one.includes('=') ? one : process.env[one] === undefined ? [] : `${one}=${process.env[one]}`,
  );
  const all = { ...same, cpuset: cpusetCpus, volumes: volume, constraints: constraint, env: variables };
  const fields = Object.fromEntries(
    Object.entries(all).filter(([, value]) => value !== undefined && !(Array.isArray(value) && value.length === 0)),
  );
  const [first = ''] = words;
  if (file === undefined && words.length === 1 && !same.image && /^-$|\.(ya?ml|json)$/.test(first))
    return readJobFile(first, fields);
  if (file !== undefined && words.length === 0) return readJobFile(file, fields);
  if (file !== undefined || (words.length === 0 && !same.image))
    throw new TaskOrgError('invalid_input', 'expected either a job file, or a command or --image', {
      hint: 'task-org job submit --help',
    });
  // In `python -u main.py`, -u could be meant for either program.
  if (words.some((word, i) => word !== process.argv.at(i - words.length)))
    throw new TaskOrgError('invalid_input', `an option follows the command ${first}`, {
      hint: "put the job's options first, then --, then the command with its own options",
    });
  return [{ ...fields, [same.image ? 'args' : 'command']: words }];
}

export async function submitJobs(client: ApiClient, words: readonly string[], command: Command): Promise<void> {
  const { wait, format } = command.opts<{ wait?: boolean; format: string }>();
  const names: string[] = [];
  for (const document of await documentsOf(words, command)) {
    const accepted = await postJob(client, document);
    print(format === 'json' ? JSON.stringify(accepted) : accepted.name);
    printWarnings(accepted.warnings);
    if (accepted.nextAt === null) names.push(accepted.name);
    else note(`first run at ${time(accepted.nextAt)} UTC`);
  }
  for (const name of wait ? names : []) {
    const job = await waitForJob(client, name);
    note(describeJob(name, job));
    process.exitCode ||= exitCodeOf(job);
  }
}

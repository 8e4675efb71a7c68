import { dirname, resolve } from 'node:path';
import type { TSchema } from 'typebox';
import { expandHome, inputName, readInput, readTextFile } from '#adapters/host/text-file.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isRecord } from '#model/schema-check.ts';
import { sizeWarnings } from '#model/schema-coerce.ts';
import { readSource, type SourceDocument } from '#model/yaml-source.ts';
import { printWarnings } from '#terminal/output.ts';
import { ChainDocument } from '#features/compute/chains/schemas.ts';

export interface FileDocument extends SourceDocument {
  readonly file: string;
}

/** The documents of a file (`-`: standard input), for the peer to check. */
export async function readDocuments(path: string, schema: TSchema): Promise<FileDocument[]> {
  const file = inputName(path);
  const read = readSource(await readInput(path), { file, schema });
  if (!read.ok) throw new TaskOrgError('invalid_input', `${file} is not valid YAML or JSON`, { details: read.issues });
  if (read.documents.length === 0) throw new TaskOrgError('invalid_input', `${file} is empty`);
  printWarnings(read.documents.flatMap(({ value, locate }) => sizeWarnings(schema, value).map(locate)));
  return read.documents.map((document) => ({ ...document, file }));
}

export async function readDocument(path: string, schema: TSchema): Promise<FileDocument> {
  const [first, ...others] = await readDocuments(path, schema);
  if (first !== undefined && others.length === 0) return first;
  throw new TaskOrgError(
    'invalid_input',
    `${path} holds ${others.length + 1} documents; put each in a file of its own`,
  );
}

const beside = (file: string, path: string): string => resolve(dirname(file), expandHome(path));

/** Replaces a path under `compose` or `chain` by that file's content. Paths are relative to the document. */
export async function withIncludes({ value, file }: FileDocument): Promise<unknown> {
  if (!isRecord(value)) return value;
  const { compose, chain } = value;
  return {
    ...value,
    ...(typeof compose === 'string' && !/[\n{]/.test(compose) && { compose: readTextFile(beside(file, compose)) }),
    ...(typeof chain === 'string' && { chain: (await readDocument(beside(file, chain), ChainDocument)).value }),
  };
}

/** Where the paths under `files` start: beside the file that has them. */
export const filesDirectory = ({ value, file }: FileDocument): string =>
  dirname(isRecord(value) && typeof value.chain === 'string' ? beside(file, value.chain) : file);

/** Adds the file and line to each field that the peer refuses. */
export function located(error: unknown, { locate }: FileDocument, isOwn = (_path: string) => true): never {
  if (!(error instanceof TaskOrgError) || error.details.length === 0) throw error;
  const details = error.details.map((one) =>
    isOwn(one.path) && !one.path.startsWith('compose (') ? locate(one) : one,
  );
  throw new TaskOrgError(error.code, error.message, { details, ...(error.hint && { hint: error.hint }) });
}

import { readTextFile, readTextStream } from '../../../adapters/host/text-file.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { parseTaskDocuments } from '../../../model/task-document-text.ts';
import { printWarnings } from '../../../terminal/output.ts';

export const readInput = async (path: string): Promise<string> =>
  path === '-' ? readTextStream(process.stdin, 'standard input') : readTextFile(path);

/** The documents of a file (`-` = standard input), as plain values the peer will check; syntax errors name the line. */
export async function readDocuments(path: string, input?: string): Promise<readonly unknown[]> {
  const shown = path === '-' ? 'standard input' : path;
  const text = input ?? (await readInput(path));
  const parsed = parseTaskDocuments(text, path.endsWith('.json') ? 'json' : 'yaml', shown);
  if (!parsed.ok)
    throw new TaskOrgError('invalid_input', `${shown} is not as expected; nothing was submitted`, {
      details: parsed.issues,
    });
  printWarnings(parsed.warnings.map((warning) => `${warning.path}: ${warning.message}`));
  return parsed.documents;
}

import { join } from 'node:path';
import { Type } from 'typebox';
import { readTextFile } from '#adapters/host/text-file.ts';
import { CHECKOUT_FILE } from '#model/compose-file-names.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { checker } from '#model/record-schemas.ts';
import { ProjectSettings } from '../files-schemas.ts';

/** Reads what `checkout` wrote into `directory`. Throws invalid_input. */
export function readSettings(directory: string): ProjectSettings & { name: string } {
  const path = join(directory, CHECKOUT_FILE);
  const schema = Type.Object({ ...ProjectSettings.properties, name: Type.String() });
  const read = checker(schema)(parseJson(readTextFile(path)));
  if (!read.ok)
    throw new TaskOrgError('invalid_input', `${path} is damaged: ${read.error}`, {
      hint: 'run task-org compose checkout again',
    });
  return read.value as ProjectSettings & { name: string };
}

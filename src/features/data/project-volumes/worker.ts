import { Compile } from 'typebox/compile';
import { TaskOrgError } from '#model/errors.ts';
import { checkJsonShape } from '#model/json-shape.ts';
import { parseJson } from '#model/json.ts';
import { Entry } from './manifest.ts';
import { PreviewRequest } from './preview.ts';

export const loadFolderReader = () => import('./edits/reader.ts');

/** This many JSON values describe 400,000 files with all their fields. */
const MAX_VALUES = 3_300_000;
const FILES_PER_BATCH = 5000;
const validator = Compile(PreviewRequest);

export const previewReaders = {
  /** Returns the files as several JSON texts, which the main thread can parse one at a time. */
  request(text: string) {
    checkJsonShape(text, MAX_VALUES);
    const request = parseJson(text);
    if (!validator.Check(request)) throw new TaskOrgError('invalid_input', 'the body is not as expected');
    const { files, ...rest } = request;
    const batches = Array.from({ length: Math.ceil(files.length / FILES_PER_BATCH) }, (_, i) =>
      // Unknown fields are dropped, because they could be of any size.
      JSON.stringify(files.slice(i * FILES_PER_BATCH, (i + 1) * FILES_PER_BATCH), Object.keys(Entry.properties)),
    );
    return { rest, batches };
  },
};

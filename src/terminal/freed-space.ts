import { note } from './output.ts';

/** For commands that remove data. The times are those of `storage/blobs/collection-schedule.ts`. */
export const noteFreedSpace = (): void =>
  note(
    'freeing the space begins within a minute, and takes about 20 minutes for data that was in use; see task-org df',
  );

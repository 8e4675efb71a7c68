import { readFile, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { MAX_ZONE_FILE_BYTES, type TimeZoneFiles, ZONE_FILES } from '#model/time-zone.ts';

/** What is no regular file, or too large, counts as absent. Docker leaves a directory where a container has bound a missing file. */
export async function readTimeZone(etc = '/etc'): Promise<TimeZoneFiles> {
  const files: TimeZoneFiles = {};
  for (const name of ZONE_FILES) {
    const path = join(etc, name);
    const found = await stat(path).catch(() => undefined);
    if (found?.isFile() && found.size <= MAX_ZONE_FILE_BYTES) files[name] = await readFile(path, 'base64');
  }
  return files;
}

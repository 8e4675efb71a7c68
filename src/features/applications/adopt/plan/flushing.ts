import { unflushedProgramOf } from '#model/unflushed-programs.ts';
import { wordsOf } from '../docker/inspection.ts';
import type { ServiceContainer } from '../docker/inventory.ts';

/** Returns advice on making the container's program flush its writes, unless its command line has that setting already. */
export function flushSetting({
  Config: { Image, Entrypoint, Cmd },
}: ServiceContainer['container']): string | undefined {
  return unflushedProgramOf(Image, wordsOf(Entrypoint), wordsOf(Cmd))?.setting;
}

import { IGNORE_LABEL, isIgnoredByCheck } from '#model/check-labels.ts';
import { TaskOrgError } from '#model/errors.ts';
import { looksLikeData } from '#model/own-files.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Gap } from '../schemas.ts';

// A gap is data that a service uses, and that the backups would not bring back. Any gap fails a check.

const CACHE = /(^|[/_.-])(caches?|te?mp)([/_.-]|$)/i;
/** Such folders are empty whenever their files have been processed. */
const TRANSIT = /(^|[/_.-])(consume|imports?|exports?|incoming|logs?|queue|spool|transcodes?)([/_.-]|$)/i;

const ownName = ({ stack }: TaskSpec, volume: string): string =>
  stack !== undefined && volume.startsWith(`${stack}_`) ? volume.slice(stack.length + 1) : volume;

/** False for caches, temporary files, logs and generated settings, and for the paths that the owner has excepted. */
export const needsBackup = (spec: TaskSpec, path: string, volume = ''): boolean =>
  looksLikeData(path) &&
  !CACHE.test(path) &&
  !CACHE.test(ownName(spec, volume)) &&
  !isIgnoredByCheck(spec.labels, path);

export const mayBeEmpty = (path: string): boolean => TRANSIT.test(path);

export const describeGap = ({ service, path, problem, next }: Gap): string => `${service}: ${path} ${problem}; ${next}`;

const EXCEPTION = `If a path needs no backup, list it in its service's label ${IGNORE_LABEL}`;

/** Its message names the first gap, and `output` all of them. */
export class GapError extends TaskOrgError {
  readonly service: string;
  readonly output: string;

  constructor(gaps: readonly Gap[]) {
    const lines = gaps.map(describeGap);
    super('refused', `${lines[0]}${lines.length > 1 ? `. Other such paths: ${lines.length - 1}` : ''}`);
    this.service = gaps[0]?.service ?? '';
    this.output = `${lines.join('\n')}\n${EXCEPTION}.\n`;
  }
}

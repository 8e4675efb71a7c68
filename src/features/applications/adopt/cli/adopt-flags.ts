import type { AdoptionChoices } from '#core/state/adoptions.ts';

export interface AdoptFlags {
  readonly all?: boolean;
  readonly dryRun?: boolean;
  readonly file: readonly string[];
  readonly envFile: readonly string[];
  readonly storage: readonly string[];
  readonly volume: readonly string[];
  readonly to?: string;
  /** The values of `--backup`, in order. An entry without `service` applies to every service that has no entry of its own. */
  readonly backup?: AdoptionChoices['backups'];
  readonly replaceData?: boolean;
  readonly address?: string;
  /** The values of `--priority`, in order. An entry without `project` applies to every project that has no entry of its own. */
  readonly priority?: readonly { readonly project?: string; readonly priority: number }[];
  /** The timeout is in seconds. */
  readonly waitTimeout?: number;
  readonly removeOriginals?: boolean;
  readonly yes?: boolean;
  readonly format: string;
}

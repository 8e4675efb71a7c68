export interface AdoptFlags {
  readonly all?: boolean;
  readonly dryRun?: boolean;
  readonly file: readonly string[];
  readonly envFile: readonly string[];
  readonly storage: readonly string[];
  readonly replaceData?: boolean;
  readonly address?: string;
  /** Seconds. */
  readonly waitTimeout?: number;
  readonly removeOriginals?: boolean;
  readonly yes?: boolean;
  readonly format: string;
}

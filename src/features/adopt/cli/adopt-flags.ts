export interface AdoptFlags {
  readonly all?: boolean;
  readonly dryRun?: boolean;
  readonly file: readonly string[];
  readonly envFile: readonly string[];
  readonly storage: readonly string[];
  readonly volume: readonly string[];
  readonly replaceData?: boolean;
  readonly address?: string;
  /** In the order given. Without `project`, it applies to every project that has no entry of its own. */
  readonly priority?: readonly { readonly project?: string; readonly priority: number }[];
  /** Seconds. */
  readonly waitTimeout?: number;
  readonly removeOriginals?: boolean;
  readonly changes?: boolean;
  readonly yes?: boolean;
  readonly format: string;
}

export interface UpFlags {
  readonly detach?: boolean;
  readonly wait?: boolean;
  readonly waitTimeout?: number;
  readonly dryRun?: boolean;
  /** Undefined: only missing images. */
  readonly build?: boolean;
  readonly forceRecreate?: boolean;
  readonly removeOrphans?: boolean;
  readonly importVolumes?: boolean;
  readonly importBinds?: boolean;
  readonly bindsOn?: string;
  readonly replication?: 'sync' | 'none';
  readonly yes?: boolean;
  readonly format?: string;
}

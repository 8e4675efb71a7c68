// Well-known programs that acknowledge a write before flushing it. They are recognized by the name of their image or executable.

export interface UnflushedProgram {
  readonly names: RegExp;
  /** Advice on making it flush. */
  readonly setting: string;
  /** Matches a command line that has that setting. */
  readonly isSet?: RegExp;
  /** It keeps its data in memory, and saves it when it gets its stop signal. */
  readonly savesOnStop?: true;
}

const PROGRAMS: readonly UnflushedProgram[] = [
  {
    names: /^(redis|valkey|keydb)(-stack)?(-server)?$/,
    // With the option alone, Redis would start from an empty log instead of its snapshot.
    setting:
      'send it CONFIG SET appendonly yes, wait for that log to be written, and only then start it with --appendonly yes --appendfsync always',
    isSet: /^(?=.*--appendonly\W+yes)(?=.*--appendfsync\W+always)/s,
    savesOnStop: true,
  },
  {
    names: /^(eclipse-)?mosquitto$/,
    setting:
      'set persistence true, autosave_on_changes true and autosave_interval 1, which saves just after each message',
    savesOnStop: true,
  },
  {
    // A standalone server answers while the write is still in its journal's buffer, which it writes out every 100 ms.
    names: /^(mongo|mongod|mongodb(-(community|enterprise)-server)?|percona-server-mongodb)$/,
    setting: "add journal=true to its clients' connection strings",
    // The default write concern of a replica set is `majority`, which waits for the journal.
    isSet: /--replSet\b/,
    savesOnStop: true,
  },
  { names: /^nats(-server)?$/, setting: 'set sync_interval: always under jetstream' },
  { names: /^(cp-)?kafka$/, setting: 'set log.flush.interval.messages=1' },
  { names: /^clickhouse(-server)?$/, setting: 'set fsync_after_insert and fsync_part_directory to 1 under merge_tree' },
];

const lastComponent = (path = ''): string => path.slice(path.lastIndexOf('/') + 1);

/** Undefined for any other program, and if the command line makes it flush. */
export function unflushedProgramOf(
  image: string,
  entrypoint: readonly string[],
  args: readonly string[],
): UnflushedProgram | undefined {
  const imageName = lastComponent(image.replace(/@.*/, '')).replace(/:.*/, '');
  const names = [imageName, lastComponent(entrypoint[0]), lastComponent(args[0])];
  const found = PROGRAMS.find((program) => names.some((name) => program.names.test(name)));
  return found?.isSet?.test([...entrypoint, ...args].join(' ')) ? undefined : found;
}

// Recognizes, by their paths, the files that programs replace or delete as a matter of course.

const TRANSIENT = /(^|\/)(\.?caches?|logs?|te?mp|(pg_)?wal|queues?|spool)\/|[._]log([.-]\d[^/]*)?$/i;

/** Logs, caches, queues and write-ahead logs. Nothing that happens to them is a loss. */
export const isTransient = (path: string): boolean => TRANSIENT.test(path);

const RECYCLED = [
  // PostgreSQL
  /(^|\/)(base\/\d+|global)\/\d+(_[a-z]+)?(\.\d+)?$|(^|\/)pg_[a-z_]+\//,
  // RocksDB, LevelDB, Badger, InfluxDB, MongoDB and InnoDB
  /\.(sst|ldb|vlog|tsm|wt|ibd)$/,
  // MySQL's binary log, and Kafka
  /(^|\/)([\w-]*bin(log)?\.\d{6}|\d{20}\.[a-z]+)$/,
  // Prometheus
  /(^|\/)(chunks(_head)?\/\d{6}|index|meta\.json|tombstones)$/,
  // Lucene
  /(^|\/)index\/(_[0-9a-z]+[._][^/]+|segments_\w+)$/,
  // ClickHouse
  /(^|\/)store\/[0-9a-f]{3}\/[0-9a-f-]{36}\//,
  // Git
  /(^|\/)objects\/([0-9a-f]{2}\/[0-9a-f]{38,62}|pack\/pack-[^/]+)$/,
  // Installed packages, and PHP's sessions
  /(^|\/)(node_modules\/|__pycache__\/|sess_\w+$)/,
];

/** Files that a database or a like program deletes when it compacts or expires them. Only overwriting them is a loss. */
export const isRecycled = (path: string): boolean => RECYCLED.some((pattern) => pattern.test(path));

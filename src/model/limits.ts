// Named limits. Every queue, map, frame and retry refers to one of these; nothing grows without one.

export const LIMITS = {
  /** Largest gossip message, bytes. */
  gossipFrameBytes: 64 * 1024,
  /** Largest framed RPC message, bytes. */
  rpcFrameBytes: 1024 * 1024,
  /** Requests in flight on one RPC stream, per direction. */
  rpcInFlight: 1024,
  /** Bytes queued towards one peer before sends to it are refused. */
  rpcQueueBytes: 16 * 1024 * 1024,
  /** Admitted and known peers. */
  peers: 1000,
  tasks: 20_000,
  replicasPerTask: 500,
  /** Of a task, and so of a group. Until records version 11: 32. */
  volumesPerTask: 256,
  /** The first data key, and one for each rotation. */
  dataKeys: 64,
  /** One task document as JSON, bytes. */
  taskSpecBytes: 48 * 1024,
  /** Submissions heard and not yet settled, per peer. */
  pendingSubmissions: 10_000,
  /** Of these, handed over by one other peer: its own, and as many of others. */
  pendingPerPeer: 1000,
  /** Settled submission ids remembered (for twice their expiry). */
  rememberedSubmissions: 100_000,
  /** Recoveries of one cluster that are remembered. */
  epochs: 64,
  invitations: 256,
  settings: 256,
  decisionsPerTask: 64,
  /** Replicas that one assignment may evict. */
  victimsPerAssignment: 64,
  eventsKept: 10_000,
  /** Entries in one AppendEntries message. */
  appendEntries: 512,
  /** Bytes of payload in one AppendEntries message. */
  appendBytes: 768 * 1024,
  /** Applied entries kept in the log for lagging peers before compaction. */
  logRetained: 8192,
  /** Proposals waiting for commit on the leader. */
  proposalsInFlight: 4096,
  /** Of these, forwarded by one other peer. */
  proposalsPerPeer: 1024,
  /** Most replicas to start, and most to drop, in one caretaker message. With their reasons they stay well below a frame. */
  caretakerOrders: 1024,
  /** Data sets known to the cluster, also of tasks that are gone. */
  dataSets: 20_000,
  /** Most backups a task may ask to have kept. */
  backupsPerSet: 100,
  /** Manual backups of one data set, kept in addition to those. */
  pinnedBackupsPerSet: 100,
  /** Branches of one data set. The oldest undo point gives way; if there is none, further data stays on its machine. */
  branchesPerSet: 32,
  /** Machines named as holders of one backup. */
  holdersPerBackup: 64,
  /** Room on disk that a container's writable layer may take to be backed up: caches and logs grow there unseen. */
  layerBytes: 8 * 1024 ** 3,
  /** One backup, transfer or restore of a data set may make no progress for this long, ms. That includes waiting for others. */
  dataStallMs: 24 * 3_600_000,
  /** The wait for such work by whoever cannot see its progress, ms. It is about the longest delay that a timer takes. */
  dataWorkMs: 24 * 86_400_000,
  /** Largest chunk of data, bytes. Sealed, and with what a frame says beside it, it still fits `rpcFrameBytes`. */
  chunkBytes: 1020 * 1024,
  /** Chunks asked for, sent or answered in one call of a chunk store. */
  chunkIdsPerCall: 4096,
  /** Chunks that peers asked a machine to keep for now. */
  pinnedChunks: 4_000_000,
  gossipUpdatesPerMessage: 32,
  logsTailLines: 100_000,
} as const;

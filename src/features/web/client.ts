export type { Failover } from './failover.ts';
export type { WatchUpdate } from './watch.ts';

import type { PeerDriver } from '#driver/peer-driver.ts';

/** For a master's work that needs the data key. While a witness is master, that work waits for it to hand over. */
export const isMasterWithKey = (ctx: {
  readonly driver: PeerDriver;
  readonly dataKeys: readonly Uint8Array[];
}): boolean => ctx.driver.peer.leader() === ctx.driver.peer.self && ctx.dataKeys.length > 0;

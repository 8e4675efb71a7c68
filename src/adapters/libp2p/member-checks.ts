import type { Connection } from '@libp2p/interface';
import { FIRST_RELEASED_VERSION, PREVIOUS_RELEASE, tooOld } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { setNewest } from '#model/set-newest.ts';
import type { Log } from '#ports/log.ts';
import type { RejectedPeer } from '#ports/transport.ts';
import { abortConnection } from './abort-connection.ts';
import { remoteHostOf } from './connection-path.ts';
import { localPeerInfo, type PeerInfo, startedLater } from './peer-info.ts';

// Two reasons to refuse a peer that has proven its key: it is too old for the cluster, or another machine has its identity.

const MAX_REJECTED = 32;
const REJECTED_SHOWN_MS = 3_600_000;

const addressOf = (connection: Connection): string => remoteHostOf(connection) ?? 'an unknown address';

export class MemberChecks {
  readonly local = localPeerInfo();
  readonly #responds: (peer: NodeId) => Promise<boolean> | undefined;
  readonly #log: Log;
  readonly #accepted = new Map<Connection, { readonly peer: NodeId; readonly info: PeerInfo }>();
  readonly #rejected = new Map<string, RejectedPeer & { readonly until: number }>();
  #clusterVersion = FIRST_RELEASED_VERSION;

  /** `responds` pings a peer over its current link; undefined where there is none. */
  constructor(responds: (peer: NodeId) => Promise<boolean> | undefined, log: Log) {
    this.#responds = responds;
    this.#log = log;
  }

  /** Disconnects older peers at once, before anything of the new version is sent. */
  setClusterVersion(version: number): void {
    this.#clusterVersion = version;
    for (const [connection, { info }] of [...this.#accepted]) if (info.version < version) this.#close(connection);
  }

  /**
   * The error to answer with if the peer is too old. A peer exits at `wrong_version`, so it gets that only once the cluster has left
   * its version behind. Until then it may be one of a working majority, which one upgraded machine must not stop.
   */
  checkVersion(connection: Connection, peer: NodeId, { version }: PeerInfo): TaskOrgError | undefined {
    if (version < this.#clusterVersion) {
      const reason = `upgrade this peer: it supports records version ${version}, and the cluster is at ${this.#clusterVersion}`;
      const steps = version < PREVIOUS_RELEASE.records ? '; install the release of the others, and reboot' : '';
      this.#rejected.delete(`${peer} refused`);
      return this.#reject(connection, peer, new TaskOrgError('wrong_version', reason + steps));
    }
    if (version < PREVIOUS_RELEASE.records)
      return this.#reject(
        connection,
        peer,
        new TaskOrgError('refused', tooOld(`the peer at ${addressOf(connection)}`).message),
      );
    this.#rejected.delete(`${peer} wrong_version`);
    this.#rejected.delete(`${peer} refused`);
    return undefined;
  }

  /** Undefined if the member is accepted at once. Otherwise resolves when it is, or rejects with the error to answer with. */
  check(connection: Connection, peer: NodeId, info: PeerInfo): Promise<void> | undefined {
    const refusal = this.checkVersion(connection, peer, info);
    if (refusal) return Promise.reject(refusal);
    const rival = [...this.#accepted].find(([, other]) => other.peer === peer && other.info.instance !== info.instance);
    if (rival === undefined) {
      if (connection.status === 'open') this.#accepted.set(connection, { peer, info });
      return undefined;
    }
    const [earlier, { info: earlierInfo }] = rival;
    return (async () => {
      // A connection that a power cut left open does not answer: then this is the same machine, restarted.
      if (startedLater(info, earlierInfo) && (await this.#responds(peer))) {
        const reason = `duplicate identity: the machine at ${addressOf(earlier)} already runs with this key (a cloned disk or a copied data directory)`;
        throw this.#reject(connection, peer, new TaskOrgError('already_exists', reason));
      }
      this.#close(earlier);
      await this.check(connection, peer, info);
    })();
  }

  forget(connection: Connection): void {
    this.#accepted.delete(connection);
  }

  rejected(): RejectedPeer[] {
    return [...this.#rejected.values()]
      .filter(({ until }) => until > performance.now())
      .map(({ until: _, ...rest }) => rest);
  }

  #close(connection: Connection): void {
    this.forget(connection);
    abortConnection(connection, 'replaced, or too old for the cluster');
  }

  #reject(connection: Connection, peer: NodeId, error: TaskOrgError): TaskOrgError {
    const key = `${peer} ${error.code}`;
    const entry = { peer, address: addressOf(connection), reason: error.message };
    if (!this.#rejected.delete(key)) this.#log.warn(entry, 'peer rejected');
    setNewest(this.#rejected, key, { ...entry, until: performance.now() + REJECTED_SHOWN_MS }, MAX_REJECTED);
    return error;
  }
}

import type { PeerNotice } from '../../core/peer/types.ts';
import type { NodeId } from '../../model/ids.ts';
import type { ApiContext } from '../../services/api/context.ts';
import type { EventView } from '../../services/api/schemas.ts';
import { nodeName } from '../../services/api/views.ts';
import type { Loss } from './failover.ts';

const MAX_EVENTS = 100;
const LOSS_SHOWN_MS = 3_600_000;
/** An election this close to a death is shown as part of its failover. */
const ELECTION_MS = 10_000;

/** What this peer saw of machines and elections, which the cluster's log does not record. Kept in memory. */
export class MemberHistory {
  readonly events: EventView[] = [];
  #leader: NodeId | null = null;

  record(notice: PeerNotice, { driver: { peer }, clock }: ApiContext): void {
    const add = (type: string, node: NodeId, text: string): void => {
      const subject = nodeName(peer, node);
      this.events.push({ index: 0, at: clock.wall(), type, subject, message: `${subject} ${text}` });
      if (this.events.length > MAX_EVENTS) this.events.shift();
    };
    if (notice.type === 'member') {
      const { id, to } = notice.change;
      const words: Record<string, string> = {
        suspect: 'stops answering',
        dead: 'is declared dead',
        left: 'has left',
        'agent-down': 'answers, but its agent does not',
      };
      add(`node.${to}`, id, words[to] ?? `is ${to}`);
    } else if (notice.type === 'role' && notice.leader !== null && notice.leader !== this.#leader) {
      this.#leader = notice.leader;
      add('role', notice.leader, 'is elected master');
    }
  }

  lastLoss(now: number): Loss | undefined {
    const death = this.events.findLast(({ type }) => type === 'node.dead');
    if (!death || now - death.at > LOSS_SHOWN_MS) return undefined;
    const own = this.events.filter(({ subject }) => subject === death.subject);
    const before = own[own.indexOf(death) - 1];
    const first = before?.type === 'node.suspect' ? before : death;
    const back = own.slice(own.indexOf(death)).find(({ type }) => type === 'node.alive');
    const elections = this.events.filter(
      ({ type, at }) => type === 'role' && at >= first.at && at < death.at + ELECTION_MS,
    );
    const steps = [...new Set([first, death, ...elections, back ?? death])].map(({ at, message }) => ({
      at,
      text: message,
    }));
    return { node: death.subject, at: first.at, steps, ...(back && { endedAt: back.at }) };
  }
}

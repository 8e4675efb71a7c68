import type { Log } from '#ports/log.ts';

/** Unanswered pings after which the agent counts as hung. */
const PINGS = 6;
/**
 * The same for an agent that is busy with its start. Loading code blocks its event loop, on a starved machine for minutes, and the
 * next agent would need as long again.
 */
const STARTING_PINGS = 60;

export interface AgentWatchDependencies {
  /** False until the agent's first message: startup has no time limit. */
  readonly spoke: () => boolean;
  readonly isBusyStarting: () => boolean;
  readonly ping: () => void;
  readonly kill: () => void;
  readonly log: Log;
}

/**
 * The supervisor's watchdog: pings the agent, and kills it after `silenceMs` without a message. It counts timer ticks,
 * not elapsed time, so that a pause of the whole machine is not mistaken for a hung agent.
 */
export class AgentWatch {
  readonly #deps: AgentWatchDependencies;
  readonly #timer: NodeJS.Timeout;
  #unanswered = 0;

  constructor(silenceMs: number, deps: AgentWatchDependencies) {
    this.#deps = deps;
    this.#timer = setInterval(() => this.#tick(), silenceMs / PINGS);
    this.#timer.unref();
  }

  /** Resets the count of unanswered pings. */
  heard(): void {
    this.#unanswered = 0;
  }

  #tick(): void {
    const { spoke, isBusyStarting, ping, kill, log } = this.#deps;
    if (!spoke()) this.#unanswered = 0;
    else if (this.#unanswered < PINGS || (this.#unanswered < STARTING_PINGS && isBusyStarting())) {
      this.#unanswered++;
      ping();
    } else {
      log.error({ pings: this.#unanswered }, 'the agent does not respond; killing and restarting it');
      this.#unanswered = 0;
      kill();
    }
  }

  close(): void {
    clearInterval(this.#timer);
  }
}

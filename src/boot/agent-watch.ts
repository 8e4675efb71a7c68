import type { Log } from '../ports/log.ts';

/** Pings without an answer that make an agent a wedged one. */
const PINGS = 6;

export interface AgentWatchDependencies {
  /** False: it has yet to say its first word, and may take its time. */
  readonly spoke: () => boolean;
  readonly ping: () => void;
  readonly kill: () => void;
  readonly log: Log;
}

/**
 * Tells a wedged agent from a busy one: it answers nothing although it was asked again and again. Counted in boot's own ticks, not in
 * time: after a freeze of the whole machine the agent gets as many chances as before it.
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

  /** It said something. */
  heard(): void {
    this.#unanswered = 0;
  }

  #tick(): void {
    const { spoke, ping, kill, log } = this.#deps;
    if (!spoke()) this.#unanswered = 0;
    else if (this.#unanswered++ < PINGS) ping();
    else {
      this.#unanswered = 0;
      log.error({ pings: PINGS }, 'the agent does not respond; killing and restarting it');
      kill();
    }
  }

  close(): void {
    clearInterval(this.#timer);
  }
}

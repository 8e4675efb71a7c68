import type { Command } from 'commander';

export interface HealthOptions {
  healthCmd?: string;
  healthHttp?: string;
  healthTcp?: string;
  healthInterval?: string;
  healthTimeout?: string;
  healthRetries?: string;
  healthStartPeriod?: string;
  /** False with --no-healthcheck. */
  healthcheck?: boolean;
}

export function addHealthOptions(command: Command): void {
  command
    .option('--health-cmd <command>', "health check command, instead of the image's HEALTHCHECK")
    .option('--health-http <port/path>', 'check health with an HTTP GET, e.g. 8080/healthz')
    .option('--health-tcp <port>', 'check health with a TCP connection')
    .option('--health-interval <duration>', 'time between checks')
    .option('--health-timeout <duration>', 'a check that takes longer has failed')
    .option('--health-retries <n>', 'consecutive failures that make the task unhealthy')
    .option('--health-start-period <duration>', 'failures do not count for this long after the start')
    .option('--no-healthcheck', "disable the image's HEALTHCHECK");
}

/** Anything else stays text, so that the error quotes what the user wrote. */
const integer = (text: string | undefined): number | string | undefined =>
  /^\d+$/.test(text ?? '') ? Number(text) : text;

/** The task document's `healthCheck`. Of several kinds of check, the first of command, HTTP and TCP applies. */
export function healthDocument(o: HealthOptions & { runtime?: string }): Record<string, unknown> | undefined {
  // A process has no image whose check the other options could adjust.
  if (o.runtime === 'process' && (o.healthCmd ?? o.healthHttp ?? o.healthTcp) === undefined) return undefined;
  return {
    command: o.healthCmd,
    http: o.healthCmd === undefined ? o.healthHttp : undefined,
    tcp: (o.healthCmd ?? o.healthHttp) === undefined ? integer(o.healthTcp) : undefined,
    interval: o.healthInterval,
    timeout: o.healthTimeout,
    retries: integer(o.healthRetries),
    startPeriod: o.healthStartPeriod,
    disable: o.healthcheck === false ? true : undefined,
  };
}

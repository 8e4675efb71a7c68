import { parseJson } from '#model/json.ts';
import { checkValue } from '#model/schema-check.ts';
import { commandOfTest } from '#model/task-document-health.ts';
import { HealthCheck, MAX_HEALTH_RETRIES, MAX_WAIT_MS, type TaskSpec } from '#model/task-spec.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';
import { completeInspection } from './images/incomplete-image.ts';

// The agent runs an image's HEALTHCHECK itself, because the engine's checker knows nothing of backup pauses.
// The resolved check is kept in a container label, where a restarted agent finds it.

const HEALTH_LABEL = 'org.task-org.health-check';

/** Durations are nanoseconds; 0 means Docker's default. */
export interface ImageHealthConfig {
  readonly Shell?: readonly string[] | null;
  readonly Healthcheck?: {
    readonly Test?: readonly string[] | null;
    readonly Interval?: number;
    readonly Timeout?: number;
    readonly Retries?: number;
    readonly StartPeriod?: number;
  } | null;
}

const milliseconds = (nanoseconds: number, min: number): number =>
  Math.min(MAX_WAIT_MS, Math.max(min, Math.round(nanoseconds / 1e6)));

/** With Docker's defaults, and clamped to the limits of a task's own check. */
export function healthCheckOfImage({ Healthcheck: health, Shell }: ImageHealthConfig): HealthCheck | undefined {
  const test = health?.Test ?? [];
  if (!health || test.length < 2 || (test[0] !== 'CMD' && test[0] !== 'CMD-SHELL')) return undefined;
  return {
    check: { type: 'command', command: commandOfTest(test, Shell?.length ? Shell : undefined) },
    intervalMs: milliseconds(health.Interval || 30e9, 50),
    timeoutMs: milliseconds(health.Timeout || 30e9, 50),
    retries: Math.min(MAX_HEALTH_RETRIES, Math.max(1, health.Retries || 3)),
    startPeriodMs: milliseconds(health.StartPeriod ?? 0, 0),
  };
}

export interface ContainerBody {
  readonly Image: string;
  readonly Labels: Readonly<Record<string, string>>;
  readonly [field: string]: unknown;
}

/** Turns the engine's own checker off and records the image's check. */
export async function withImageHealth(api: EngineApi, body: ContainerBody, spec: TaskSpec): Promise<ContainerBody> {
  const Labels = { ...body.Labels, [HEALTH_LABEL]: await healthLabel(api, body.Image, spec) };
  return { ...body, Labels, Healthcheck: { Test: ['NONE'] } };
}

/** The value of HEALTH_LABEL for a new container of `image`; empty when no check of the image applies. */
async function healthLabel(api: EngineApi, image: string, spec: TaskSpec): Promise<string> {
  if (spec.healthCheck !== undefined || spec.imageHealthCheck === 'off') return '';
  const name = image.split('/').map(encodeURIComponent).join('/');
  const inspection = await completeInspection(api, await dockerClient(api).getImage(name).inspect());
  const { Config } = inspection as { Config?: ImageHealthConfig | null };
  const check = healthCheckOfImage(Config ?? {});
  return check === undefined ? '' : JSON.stringify({ ...check, ...spec.imageHealthCheck });
}

export function readHealthLabel(labels: Readonly<Record<string, string>> | null): { imageHealthCheck?: HealthCheck } {
  const value = parseJson(labels?.[HEALTH_LABEL]);
  return checkValue(HealthCheck, value).length === 0 ? { imageHealthCheck: value as HealthCheck } : {};
}

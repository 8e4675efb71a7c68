import { execInContainer } from '#adapters/docker/container-exec.ts';
import { firstCharacters, withProbeTimeout } from '#driver/probe.ts';
import { TaskOrgError } from '#model/errors.ts';
import { hookEnv, PRE_STOP_MS } from '#model/task-hooks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { engineApi } from './containers.ts';

const OUTPUT_LIMIT = 400;

/** Runs a service's `pre_stop` in one of Docker's containers, as `docker compose stop` would. Throws if a hook fails. */
export async function runPreStop(id: string, spec: TaskSpec, closing: AbortSignal): Promise<void> {
  await withProbeTimeout(PRE_STOP_MS, closing, async (signal) => {
    for (const [index, hook] of (spec.preStop ?? []).entries()) {
      const env = hookEnv(spec.env, 'preStop', index);
      const options = { user: '', workdir: '', ...hook, env, tty: false, interactive: false, size: null };
      const session = await execInContainer(engineApi(), id, options, signal);
      const output = await firstCharacters(OUTPUT_LIMIT)(session.output);
      const exitCode = await session.exitCode;
      if (exitCode !== 0)
        throw new TaskOrgError(
          'runtime_failed',
          `pre_stop[${index}] of ${spec.service} exited with code ${exitCode}: ${output.trim()}`,
        );
    }
  });
}

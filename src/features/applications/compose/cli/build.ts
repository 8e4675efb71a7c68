import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { isAbsolute, resolve } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { note } from '#terminal/output.ts';
import type { Project } from '../loader/load-project.ts';
import { imageOf } from '../translate/names.ts';

// Builds go through the docker program, which knows .dockerignore, BuildKit, Git contexts and the user's credentials.

const pairs = (map: Readonly<Record<string, string | null>> = {}): string[] =>
  Object.entries(map).map(([name, value]) => `${name}=${value}`);

/** `extraFlags` come last, so that they override the file. */
export function buildArguments(project: Project, name: string, extraFlags: readonly string[] = []): string[] {
  const { build = {}, platform } = project.allServices.get(name) ?? {};
  const { context = project.directory, dockerfile = 'Dockerfile' } = build;
  const options = {
    tag: [imageOf(project, name), ...(build.tags ?? [])],
    file: build.dockerfile_inline ? '-' : isAbsolute(context) ? resolve(context, dockerfile) : dockerfile,
    target: build.target,
    // As in Compose's `up`, a list of several leaves the choice to the builder.
    platform: platform ?? (build.platforms?.length === 1 ? build.platforms : undefined),
    network: build.network,
    label: pairs(build.labels),
    ssh: build.ssh,
    pull: build.pull,
    'no-cache': build.no_cache,
    'no-cache-filter': build.no_cache_filter,
    provenance: build.provenance,
    sbom: build.sbom,
    allow: [...new Set([...(build.entitlements ?? []), ...(build.privileged ? ['security.insecure'] : [])])],
    ulimit: Object.entries(build.ulimits ?? {}).map(([resource, limit]) =>
      typeof limit === 'number' ? `${resource}=${limit}` : `${resource}=${limit.soft}:${limit.hard}`,
    ),
    'shm-size': build.shm_size,
    'cache-from': build.cache_from,
    'cache-to': build.cache_to,
    'add-host': build.extra_hosts?.map((entry) => entry.replace('=', ':')),
    'build-arg': pairs(build.args),
    'build-context': pairs(build.additional_contexts).map((entry) =>
      entry.replace(/=service:(.*)/, (_, other: string) => `=docker-image://${imageOf(project, other)}`),
    ),
    secret: build.secrets?.map(({ source, target = source }) => {
      const { file, environment } = project.model.secrets?.[source] ?? {};
      return `id=${target},${file ? `src=${file}` : `env=${environment}`}`;
    }),
  };
  const flags = Object.entries(options).flatMap(([flag, values]) =>
    [values]
      .flat()
      .filter(Boolean)
      .map((value) => `--${flag}=${value}`),
  );
  return ['build', ...flags, ...extraFlags, '--', context];
}

export async function exitCodeOf(docker: ChildProcess, purpose: string, hint: string): Promise<number | null> {
  const [code] = await once(docker, 'exit').catch((cause: Error) => {
    throw new TaskOrgError('no_runtime', `cannot run docker to ${purpose}: ${cause.message}`, { cause, hint });
  });
  return code;
}

/** Builds on the local engine, after any service that a build names as a context. */
export async function buildImages(
  project: Project,
  services: readonly string[],
  extraFlags: readonly string[] = [],
  done = new Set<string>(),
): Promise<void> {
  for (const name of services) {
    const build = project.allServices.get(name)?.build;
    if (build === undefined || done.has(name)) continue;
    done.add(name);
    const bases = Object.values(build.additional_contexts ?? {}).flatMap(
      (context) => /^service:(.*)/.exec(context)?.[1] ?? [],
    );
    await buildImages(project, bases, extraFlags, done);
    const isQuiet = extraFlags.includes('--quiet');
    if (!isQuiet) note(`${name}: building ${imageOf(project, name)}`);
    const secrets = (build.secrets ?? []).flatMap(({ source }) => project.model.secrets?.[source]?.environment ?? []);
    const child = spawn('docker', buildArguments(project, name, extraFlags), {
      stdio: ['pipe', isQuiet ? 'ignore' : process.stderr, process.stderr],
      env: {
        ...process.env,
        ...Object.fromEntries(secrets.map((variable) => [variable, project.variables.get(variable)])),
      },
    });
    // If docker ends early, its exit code says so.
    child.stdin?.on('error', () => {}).end(build.dockerfile_inline ?? '');
    const hint = 'install the Docker CLI, or build the image on another machine of the cluster';
    const code = await exitCodeOf(child, `build ${name}`, hint);
    if (code !== 0) throw new TaskOrgError('runtime_failed', `the build of ${name} failed; nothing was deployed`);
  }
}

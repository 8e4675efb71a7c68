import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { Project } from '../loader/load-project.ts';
import type { UpFlags } from './up-flags.ts';

export const stopsOnExit = (flags: UpFlags): boolean =>
  flags.abortOnContainerExit === true || flags.abortOnContainerFailure === true || flags.exitCodeFrom !== undefined;

/** Applies the options of `up` that replace keys of the file. Throws invalid_input. */
export function applyUpFlags({ services }: Pick<Project, 'services'>, flags: UpFlags): void {
  for (const text of flags.scale ?? []) {
    const [, name = '', count] = /^(.+)=(\d+)$/.exec(text) ?? [];
    const service = services.get(name);
    const refuse = (message: string) => new TaskOrgError('invalid_input', `--scale ${text}: ${message}`);
    if (!(Number(count) <= LIMITS.replicasPerTask))
      throw refuse(`expected SERVICE=NUMBER, with a number from 0 to ${LIMITS.replicasPerTask}`);
    if (service === undefined) throw refuse(`there is no enabled service ${name}`);
    if (service.deploy?.mode === 'global') throw refuse('a global service has one replica on each machine');
    service.scale = Number(count);
    if (service.deploy) service.deploy.replicas = Number(count);
  }
  if (!stopsOnExit(flags)) return;
  // The exit is the result, so it must not lead to a rollback.
  for (const service of services.values()) {
    service.deploy = {
      ...service.deploy,
      update_config: { failure_action: 'continue', ...service.deploy?.update_config },
    };
  }
}

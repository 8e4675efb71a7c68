import type { Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';

/** Warns where a name resolves otherwise than under Docker. */
export function warnAboutNames(project: Project, name: string, service: Service): void {
  const { diagnostics, allServices } = project;
  const { deploy, scale } = service;
  if ((deploy?.replicas ?? scale ?? 1) > 1 && deploy?.endpoint_mode === undefined && allServices.size > 1)
    diagnostics.warn(
      deploy?.replicas === undefined ? diagnostics.locate(service, 'scale') : diagnostics.locate(deploy, 'replicas'),
      `other services resolve ${name} to one balanced address, and tasks.${name} to the replicas; deploy.endpoint_mode: vip hides this warning`,
    );
}

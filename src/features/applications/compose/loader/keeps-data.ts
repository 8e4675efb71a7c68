import { asksForBackup } from '#model/task-document-words.ts';
import type { Service } from './file-schema.ts';

/** Whether a project's `replication` reaches the service: it has data, and has not said that it may be lost. */
export function keepsData(service: Service, hasVolumes: boolean): boolean {
  const backup = service['x-task-org']?.backup ?? undefined;
  return service.deploy?.mode !== 'global' && (backup === undefined ? hasVolumes : asksForBackup(backup));
}

import { taskNamed } from '#core/state/task-named.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import type { LinkToApp } from '#features/cluster/api-access/service.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import type { TestStackDataService } from '../machine/service.ts';
import { testStacks } from '../model.ts';

export interface TestStackContext {
  readonly api: ApiContext;
  readonly blobs: Pick<AgentBlobs, 'paths'>;
  readonly linkToApp: LinkToApp;
  readonly offsite: OffsiteReader;
  readonly machine: Pick<TestStackDataService, 'whyNoRoom' | 'faultOf'>;
}

export function expectRealStack(api: ApiContext, stack: string): void {
  const state = api.driver.peer.state();
  const owner = stackTasks(state, stack).length === 0 ? taskNamed(state, stack)?.spec.stack : undefined;
  if (owner !== undefined)
    throw new TaskOrgError('invalid_input', `${stack} is one task of a stack`, { hint: `task-org try ${owner}` });
  const real = testStacks.get(state, stack)?.stack;
  if (real !== undefined)
    throw new TaskOrgError('invalid_input', `${stack} is itself a test stack`, { hint: `task-org try ${real}` });
}

import { pinCause } from '#core/state/apply-retention.ts';
import { type Static, Type } from 'typebox';
import { Adoption, AdoptionChoices, Attempt, adoptions } from '#core/state/adoptions.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { whileWaited } from '#services/api/streaming.ts';
import { requireSaved } from '#services/saved-volume.ts';
import { holderSpecs } from '../core/adoption.ts';
import { deploymentCommands } from '../core/commands.ts';
import { stackTasks } from '../model.ts';
import { DeployRequest, StackParams as params } from '../schemas.ts';
import { takeDown } from './take-down.ts';
import { resolveSpecs, storeValues } from './specs.ts';

const BeginRequest = fields({ attempt: Attempt, choices: AdoptionChoices, deployment: DeployRequest });
const KeptBackup = Type.Object({ task: Type.String(), backup: Type.String() });
export type KeptBackup = Static<typeof KeptBackup>;

export function adoptionRoutes(app: Routes, api: ApiContext): void {
  app.get(
    '/stacks/:name/adoption',
    route(
      'viewer',
      'Whether a stack was adopted or ejected, and what adopt chose for it',
      Type.Object({ adoption: Type.Optional(Adoption) }),
      { params },
    ),
    async ({ params: { name } }) => {
      // An outdated answer is safe: the deployment checks it again.
      await api.driver.readCurrent();
      const adoption = adoptions.get(api.driver.peer.state(), name);
      return adoption === undefined ? {} : { adoption };
    },
  );
  app.put(
    '/stacks/:name/adoption',
    route(
      'admin',
      "Begin an adoption: mount a stack's volumes on this machine. Names the backups that keep its earlier data",
      itemsOf(KeptBackup),
      { params, body: BeginRequest },
    ),
    async (request, reply) => ({ items: await begin(api, request.params.name, request.body, whileWaited(reply)) }),
  );
}

async function begin(
  api: ApiContext,
  name: string,
  { attempt, choices, deployment }: Static<typeof BeginRequest>,
  signal: AbortSignal,
): Promise<KeptBackup[]> {
  const { peer } = api.driver;
  const what = `adoption of ${name}`;
  expectOk(await api.driver.readCurrent(), what);
  const phase = adoptions.get(peer.state(), name)?.phase;
  const specs = holderSpecs(await resolveSpecs(api, name, deployment), api.self, choices);
  if (phase === 'failed' || phase === 'ejected') await takeDown(api, name, false);
  const present = stackTasks(peer.state(), name).map(({ spec }) => spec.name);
  if (present.length > 0 && phase !== 'copying')
    throw new TaskOrgError('refused', `the cluster has a stack ${name} already`);
  const kept: KeptBackup[] = [];
  for (const { name: task } of phase === 'copying' ? [] : specs) {
    const set = dataSetOf(task, 0);
    await requireSaved(peer, set, signal);
    const root = newestBackup(peer.state().dataSets.get(set))?.root;
    if (root === undefined) continue;
    await commitAndApply(api, `the earlier data of ${task}`, {
      type: 'backup.pin',
      ...metaOf(api),
      set,
      root,
      ...pinCause(peer.state(), 'adoption'),
    });
    kept.push({ task, backup: root });
  }
  await storeValues(api, name, deployment, false);
  const commands = deploymentCommands(metaOf(api), {
    name,
    id: `adopt-${attempt}`,
    source: deployment.source ?? 'API',
    specs,
    remove: present.filter((task) => !specs.some((spec) => spec.name === task)),
    adoption: { step: 'copy', attempt, node: api.self, choices },
  });
  for (const command of commands) await commitAndApply(api, what, command);
  return kept;
}

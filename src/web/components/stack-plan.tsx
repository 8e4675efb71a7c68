import { useState } from 'preact/hooks';
import { describeSpacePlan } from '#core/backup/space-needs.ts';
import type { DeployFiles, FilesDeployed } from '#features/applications/compose/schemas.ts';
import type { FieldIssue } from '#model/errors.ts';
import { NONE } from '../format.ts';
import { ApiError, call, sleep, v1 } from '../state/api.ts';
import { cluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { navigate } from '../state/router.ts';
import { changedFiles, type Deployed, type Project } from '../state/stack-files.ts';
import { TextDiff } from './code-editor.tsx';
import { Check, Form, toast } from './forms.tsx';
import { Empty, Notice } from './layout.tsx';
import { Table } from './table.tsx';
import { AllowNeeds } from './allow.tsx';

const DEBOUNCE_MS = 500;

type Request = { readonly name: string } & DeployFiles;
type Planned = FilesDeployed & { readonly request: Request };

const send = ({ name, ...body }: Request, dryRun: boolean, signal?: AbortSignal) =>
  call<FilesDeployed>('PUT', v1`/stacks/${name}/files`, { ...body, dryRun, removeOrphans: true }, signal);

const sendAsUpdate = ({ name, recreate: _, ...body }: Request, isTried: boolean) =>
  call<FilesDeployed>('PUT', v1`/stacks/${name}/updates/files`, {
    ...body,
    removeOrphans: true,
    ...(isTried && { update: { try: true } }),
  });

/** Whether the plan replaces, adds or removes a container of a stack that exists, in a way that an update can undo. */
const canBeUpdate = ({ steps, irreversible, request }: Planned): boolean =>
  irreversible === undefined &&
  !request.recreate &&
  steps.some(({ action }) => action !== 'create') &&
  steps.some(({ action, replaces }) => replaces || action === 'create' || action === 'remove');

async function load(
  key: string,
  signal: AbortSignal,
): Promise<{ plan?: Planned; mistake?: ApiError; problems: FieldIssue[] }> {
  const [request] = JSON.parse(key) as [Request | null];
  if (!request) return { problems: [] };
  await sleep(DEBOUNCE_MS);
  try {
    return { plan: { ...(await send(request, true, signal)), request }, problems: [] };
  } catch (error) {
    if (!(error instanceof ApiError) || error.view.code !== 'invalid_input') throw error;
    return { mistake: error, problems: error.view.details };
  }
}

/** The dry run of exactly this request. It has no answer while that is under way. */
export function usePlan(request: Request | undefined) {
  const [attempt, setAttempt] = useState(0);
  const query = useQuery(JSON.stringify([request, attempt]), { load, everyMs: Number.POSITIVE_INFINITY });
  return { ...query.data, error: query.error, planAgain: () => setAttempt(attempt + 1) };
}

export function Difference({ before, after }: { before: Project; after: Project }) {
  const changed = changedFiles(before, after);
  if (changed.length === 0) return <Empty>The Compose and env files are the same.</Empty>;
  return changed.map(({ path, ...texts }) => (
    <figure key={path}>
      <figcaption>{path}</figcaption>
      <TextDiff label={`Difference in ${path}`} {...texts} />
      {texts.before.replaceAll('\r', '') === texts.after.replaceAll('\r', '') && <small>Only line ends differ.</small>}
    </figure>
  ));
}

interface Props {
  plan: Planned;
  deployed: Deployed;
  planAgain: () => void;
  setDeploying: (isDeploying: boolean) => void;
  onDeployed?: () => void;
}

const effectsOf = ({ steps, blocked, leftData }: FilesDeployed): string =>
  JSON.stringify([blocked, leftData, steps.map(({ task, action, fields }) => [task, action, fields])]);

/** Deploys the request that was planned, and only if its effects are still those shown. */
function PlanForm({ plan, deployed, planAgain, setDeploying, onDeployed }: Props) {
  const { request, name, steps, mounts = [] } = plan;
  const after = { variables: {}, ...request };
  const deploy = async (asUpdate: boolean, isTried: boolean, mayLeaveData: boolean): Promise<void> => {
    if (effectsOf(await send(request, true)) !== effectsOf(plan)) {
      toast.set({ text: 'Nothing was deployed, because the plan has changed. Review it again.', isError: true });
      return planAgain();
    }
    const agreed = { ...request, ...(mayLeaveData && { mayLeaveData }) };
    const { revision, warnings } = await (asUpdate ? sendAsUpdate(agreed, isTried) : send(agreed, false));
    // Until the live view has the stack, its page would say "not found".
    for (let tries = 0; tries < 40 && !cluster.value?.tasks.some(({ stack }) => stack === name); tries++)
      await sleep(50);
    const news = warnings.filter((one) => !plan.warnings.includes(one));
    const done = asUpdate ? `The update of ${name} has begun` : `Revision ${revision} of ${name} accepted`;
    toast.set({ text: [done, ...news].join('\n'), isError: news.length > 0 });
    onDeployed?.();
    navigate('stacks', name);
  };
  const submit = (form: FormData): Promise<void> => {
    setDeploying(true);
    return deploy(form.has('update') || form.has('try'), form.has('try'), form.has('leave')).finally(() =>
      setDeploying(false),
    );
  };
  if (
    steps.every(({ action }) => action === 'unchanged') &&
    changedFiles(deployed, after).length === 0 &&
    !request.bindsOn
  )
    return <Empty>Nothing changes.</Empty>;
  return (
    <Form label="Deploy" onSubmit={submit}>
      {plan.blocked && <Notice tone="bad">{plan.notAllowed ? 'No machine allows this yet.' : plan.blocked}</Notice>}
      {plan.leftData && (
        <>
          <Notice tone="bad">{plan.leftData.map(({ message }) => message).join('\n')}</Notice>
          <p>
            The data is neither moved nor deleted. Without a change to the files, the service starts on an empty volume.
          </p>
          <Check name="leave" label="Deploy without that data" />
        </>
      )}
      {plan.warnings.length > 0 && <Notice>{plan.warnings.join('\n')}</Notice>}
      {plan.space && <Notice>{describeSpacePlan(plan.space).join('\n')}</Notice>}
      <Table
        rows={steps}
        columns={{
          Service: (one) => one.service || one.task,
          Action: ({ action, replaces }) => (
            <span class={`badge ${action === 'remove' ? 'bad' : action === 'unchanged' ? 'plain' : 'warn'}`}>
              {replaces ? 'replace' : action}
            </span>
          ),
          Changes: (one) =>
            one.action === 'remove' ? 'Not in these files. Its data stays.' : one.fields.join(', ') || NONE,
        }}
      />
      {mounts.length > 0 && (
        <Table
          rows={mounts}
          columns={{
            Mount: (one) => `${one.service}:${one.target}`,
            'If its machine is lost': (one) => `${one.survives ? 'survives' : 'does not survive'}: ${one.reason}`,
          }}
        />
      )}
      {deployed.latest > 0 && <Difference before={deployed} after={after} />}
      {canBeUpdate(plan) && (
        <>
          <Check name="update" label="Deploy as an update (compose update --files)" />
          <small>
            A stack with data is stopped and backed up first. If the new version fails, the files, images and data go
            back together.
          </small>
          <Check name="try" label="Make it an update that first runs on a test stack (--try)" />
        </>
      )}
    </Form>
  );
}

export const StackPlan = (props: Props) => (
  <>
    {props.plan.missingGrants && <AllowNeeds missing={props.plan.missingGrants} onAllowed={props.planAgain} />}
    <PlanForm {...props} />
  </>
);

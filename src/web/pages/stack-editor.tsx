import { useState } from 'preact/hooks';
import type { DeployFiles, StackFile } from '#features/applications/compose/schemas.ts';
import type { FieldIssue } from '#model/errors.ts';
import { CodeEditor } from '../components/code-editor.tsx';
import { Action, Choice, Field, textOf } from '../components/forms.tsx';
import { useGitLink } from '../components/git.tsx';
import { Card, Empty, ErrorNotice, Link, Notice } from '../components/layout.tsx';
import { Difference, StackPlan, usePlan } from '../components/stack-plan.tsx';
import { Table } from '../components/table.tsx';
import { changedFiles, isStackName, type Draft, NO_STACK, useDeployed, useDraft } from '../state/stack-files.ts';
import { useCluster } from '../state/cluster.ts';

const ENV: StackFile = { path: '.env', role: 'env', text: '' };
const BLANK: Draft = {
  name: '',
  base: NO_STACK,
  files: [{ path: 'compose.yaml', role: 'compose', text: '' }],
  variables: {},
};
/** A top-level `name` without variables. */
const NAME_IN_FILE = /^name:[ \t]+["']?([\w-]+)["']?[ \t]*(?:#.*)?$/m;

type Editing = { draft: Draft; edit: (change: Partial<Draft>) => void };

function Files({ draft: { files, base }, edit, problems }: Editing & { problems: FieldIssue[] | undefined }) {
  const [selected, select] = useState<string>();
  const tabs = files.some(({ path }) => path === ENV.path) ? files : [...files, ENV];
  const current = tabs.find(({ path }) => path === selected) ?? tabs[0];
  const problemsIn = (path: string) => problems?.filter(({ file }) => file === path);
  const isNeeded = ({ path, text }: StackFile) =>
    path !== ENV.path || text || base.files.some((one) => one.path === path);
  const change = (file: StackFile, text: string) =>
    edit({ files: tabs.map((one) => (one === file ? { ...one, text } : one)).filter(isNeeded) });
  const add = async (form: FormData): Promise<void> => {
    const path = textOf(form, 'path').replace(/^\.\//, '');
    const role = /\.ya?ml$/.test(path) ? 'compose' : 'env';
    if (!tabs.some((one) => one.path === path)) edit({ files: [...files, { path, role, text: '' }] });
    select(path);
  };
  return (
    <>
      <nav class="tabs" aria-label="Files">
        {tabs.map(({ path }) => (
          <button key={path} type="button" aria-current={path === current?.path} onClick={() => select(path)}>
            {path} {!!problemsIn(path)?.length && <span class="badge bad">errors</span>}
          </button>
        ))}
      </nav>
      {tabs.map((file) => (
        <div key={file.path} hidden={file !== current}>
          <CodeEditor
            label={file.path}
            isYaml={file.role === 'compose'}
            text={file.text}
            problems={problemsIn(file.path)}
            onChange={(text) => change(file, text)}
          />
        </div>
      ))}
      <p>
        <Action label="Add file" done="File added" run={add}>
          <Field
            label="Name"
            name="path"
            required
            hint="As an env_file, include or extends names it, such as app.env."
          />
        </Action>
      </p>
    </>
  );
}

function ShellVariables({ draft: { variables }, edit }: Editing) {
  const entries = Object.entries(variables);
  if (entries.length === 0) return null;
  const remove = (name: string) => edit({ variables: Object.fromEntries(entries.filter(([one]) => one !== name)) });
  return (
    <figure>
      <figcaption>Shell variables</figcaption>
      <p>
        <small>Stored by compose up. They override .env.</small>
      </p>
      <Table
        rows={entries}
        id={([name]) => name}
        columns={{
          Name: ([name]) => <code>{name}</code>,
          Value: ([name, value]) => (
            <textarea
              aria-label={name}
              rows={1}
              spellcheck={false}
              value={value}
              onInput={(event) => edit({ variables: { ...variables, [name]: event.currentTarget.value } })}
            />
          ),
          Actions: ([name]) => (
            <button type="button" aria-label={`Remove ${name}`} onClick={() => remove(name)}>
              Remove
            </button>
          ),
        }}
      />
    </figure>
  );
}

/** Options that hold for one deployment. */
type Once = Pick<DeployFiles, 'bindsOn' | 'recreate'>;
const ANY_MACHINE = 'the machine that has them';

/** Each names its flag, because a plan's advice does. */
function Options({ draft, edit, once, setOnce }: Editing & { once: Once; setOnce: (once: Once) => void }) {
  const { bindsOn = ANY_MACHINE, recreate = false } = once;
  const machines = useCluster().nodes.map(({ name }) => name);
  return (
    <>
      <Choice
        label="Replication (--replication)"
        value={draft.replication ?? 'default'}
        options={['default', 'sync', 'none']}
        onChange={(value) => edit({ replication: value as Required<Draft>['replication'] })}
      />
      <small>
        With sync, writes also go to a second machine, so a failover loses none that were flushed. With none, a failover
        goes on from the last backup. The default is sync, unless the files, an earlier deployment or the cluster chose
        none.
      </small>
      <details>
        <summary>More options</summary>
        <Choice
          label="Use the files in host paths of (--binds-on)"
          value={bindsOn}
          options={[ANY_MACHINE, ...machines]}
          onChange={(node) => setOnce({ recreate, ...(node !== ANY_MACHINE && { bindsOn: node }) })}
        />
        <label>
          <input type="checkbox" checked={recreate} onChange={() => setOnce({ ...once, recreate: !recreate })} />{' '}
          Replace unchanged containers too (--force-recreate)
        </label>
        <small>Instead of --profile, set COMPOSE_PROFILES in .env.</small>
      </details>
    </>
  );
}

/** Edits the files of `stack`, or without it those of a new stack. */
export function StackEditor({ stack = '' }: { stack?: string }) {
  const [saved, save] = useDraft(stack);
  const nameInFile = NAME_IN_FILE.exec(saved?.files[0]?.text ?? '')?.[1] ?? '';
  const name = stack || saved?.name.trim() || nameInFile;
  const { data: deployed, error, isDeploying, setDeploying } = useDeployed(name);
  const draft = saved ?? (stack && deployed ? { ...deployed, name, base: deployed } : BLANK);
  const { files, variables, base, replication = 'default' } = draft;
  const [once, setOnce] = useState<Once>({});
  const link = useGitLink(name);
  // A stack that was removed and created again may have the same revision.
  const isStale = !!deployed?.latest && (deployed.latest !== base.latest || changedFiles(base, deployed).length > 0);
  const isReady = deployed && isStackName(name) && (stack || files[0]?.text);
  const check = usePlan(
    isReady
      ? { name, files, variables, replication, ...once, ...(deployed.latest > 0 && { basis: deployed.latest }) }
      : undefined,
  );
  const { plan, mistake } = check;
  const edit = (change: Partial<Draft>): void => {
    const next = { ...draft, ...change };
    save(stack && changedFiles(next.base, next).length === 0 ? undefined : next);
  };
  if (stack && !deployed) return error ? <ErrorNotice error={error} /> : <Empty>Loading…</Empty>;
  const discard = saved && (
    <Action label="Discard draft" destructive done="Draft discarded" run={async () => save(undefined)}>
      <p>Discard the changes that you have not deployed?</p>
    </Action>
  );
  return (
    <div class="columns editing" inert={isDeploying}>
      <Card title={stack ? 'Files' : 'New stack'} actions={discard}>
        {!stack && (
          <label class="field">
            <b>Stack name</b>
            <input
              value={draft.name}
              placeholder={nameInFile}
              autocapitalize="off"
              onInput={(event) => edit({ name: event.currentTarget.value, base: NO_STACK })}
            />
          </label>
        )}
        {name && !isStackName(name) && (
          <Notice tone="bad">A name has up to 63 lowercase letters, digits, - and _.</Notice>
        )}
        {link && (
          <Notice>
            This stack follows the repository {link.repository}. If you edit a file that comes from there, its commits
            are held until you approve one or commit the same edit.
          </Notice>
        )}
        <Files draft={draft} edit={edit} problems={check.problems} />
        <ErrorNotice error={mistake} />
        {!!plan?.unsetVariables.length && (
          <Notice>Not set: {plan.unsetVariables.join(', ')}. Give them values in .env.</Notice>
        )}
        <ShellVariables draft={draft} edit={edit} />
        <Options {...{ draft, edit, once, setOnce }} />
      </Card>
      <Card title={isStale ? 'Conflict' : 'Plan'}>
        <ErrorNotice error={error ?? check.error} />
        {deployed?.outdated && <Notice>{deployed.outdated}</Notice>}
        {isStale ? (
          <>
            <Notice>
              <Link to="stacks" name={name} />{' '}
              {stack
                ? `was deployed after you began, and is now at revision ${deployed.latest}. Your draft lacks the changes below: copy in those that should stay, or discard it.`
                : 'exists already, or was removed with its data kept. Choose another name, or replace its files with yours and take over its data.'}
            </Notice>
            {stack && <Difference before={base} after={deployed} />}
            <div class="actions">
              <button type="button" onClick={() => edit({ name, base: deployed })}>
                Plan with my files
              </button>
            </div>
          </>
        ) : plan && deployed ? (
          <StackPlan
            {...{ plan, deployed, setDeploying }}
            planAgain={check.planAgain}
            onDeployed={() => save(undefined)}
          />
        ) : (
          !check.error && (
            <Empty>
              {mistake
                ? 'Correct the errors to see the plan.'
                : isReady
                  ? 'Checking…'
                  : 'Name the stack and paste its Compose file.'}
            </Empty>
          )
        )}
      </Card>
    </div>
  );
}

import type { AccessView, GitView, LinkDetail, LinkView } from '#features/applications/git/schemas.ts';
import { NONE } from '../format.ts';
import { call, v1 } from '../state/api.ts';
import { useQuery } from '../state/query.ts';
import { Action, Check } from './forms.tsx';
import { Card, Facts, Link, Loaded, Notice, StateWithReason } from './layout.tsx';
import { Table } from './table.tsx';

const useGit = (): GitView | undefined => useQuery<GitView>('/v1/git').data;
export const useGitLink = (stack: string): LinkView | undefined => useGit()?.items.find((one) => one.stack === stack);

const commitText = (commit: LinkView['deployed']): string =>
  commit ? `${commit.id.slice(0, 7)} ${commit.subject}` : NONE;

/** The form carries the digest of what it shows, so a commit that arrives meanwhile is not approved unseen. */
function Review({ stack }: { stack: string }) {
  const query = useQuery<LinkDetail>(v1`/git/stacks/${stack}`, { everyMs: Number.POSITIVE_INFINITY });
  return (
    <Loaded query={query}>
      {({ detail, difference, digest, policy }) => (
        <>
          <p>
            {stack}: {detail}
          </p>
          {difference && <pre>{difference}</pre>}
          <input type="hidden" name="digest" value={digest} />
          {policy.window && <Check name="now" label="Do not wait for the window (--now)" />}
        </>
      )}
    </Loaded>
  );
}

function Decide({ link: { stack, state } }: { link: LinkView }) {
  if (!['held', 'failed', 'waiting', 'down'].includes(state)) return null;
  const approve = (form: FormData) =>
    call('POST', v1`/git/stacks/${stack}/approve`, {
      digest: form.get('digest'),
      ...(form.has('now') && { now: true }),
    });
  return (
    <Action label={state === 'failed' ? 'Try again' : 'Approve'} done="Approved" run={approve}>
      <Review stack={stack} />
    </Action>
  );
}

/** The form carries the entries that it shows, so access that the stack gains meanwhile is not granted unseen. */
function ReviewAccess({ stack }: { stack: string }) {
  const query = useQuery<AccessView>(v1`/git/stacks/${stack}/access`, { everyMs: Number.POSITIVE_INFINITY });
  return (
    <Loaded query={query}>
      {({ access }) => (
        <>
          <p>
            Commits may keep this access of {stack} without approval. Any image or command that is pushed inherits it,
            which can amount to root on the machine.
          </p>
          <pre>{access.join('\n') || 'It has no more access than a push has.'}</pre>
          {access.map((entry) => (
            <input key={entry} type="hidden" name="access" value={entry} />
          ))}
        </>
      )}
    </Loaded>
  );
}

function GrantActions({ link: { stack, grant } }: { link: LinkView }) {
  const route = v1`/git/stacks/${stack}/grant`;
  return (
    <>
      <Action label="Grant access" done="Granted" run={(form) => call('PUT', route, { access: form.getAll('access') })}>
        <ReviewAccess stack={stack} />
      </Action>
      {grant && (
        <Action label="Revoke grant" done="Revoked" run={() => call('DELETE', route)}>
          <p>Each commit that changes {stack} will be held until an operator approves it.</p>
        </Action>
      )}
    </>
  );
}

const grantText = ({ grant }: LinkView): string => (grant ? `${grant.access.join(', ')}; by ${grant.by}` : NONE);

export function StackGit({ stack }: { stack: string }) {
  const link = useGitLink(stack);
  if (link === undefined) return null;
  return (
    <Card
      title="Git"
      actions={
        <>
          <Decide link={link} />
          <GrantActions link={link} />
        </>
      }
    >
      <Facts
        items={{
          Folder: `${link.path} of ${link.repository}`,
          Commit: commitText(link.deployed),
          State: <StateWithReason state={link.state} reason={link.detail} />,
          Granted: grantText(link),
        }}
      />
      {link.notes.length > 0 && <Notice tone="plain">{link.notes.join('\n')}</Notice>}
    </Card>
  );
}

export function Repositories() {
  const { repositories = [], items = [] } = useGit() ?? {};
  return repositories.map(({ name, url, commit, error, warnings, variables = [], envFiles = [] }) => (
    <Card
      key={name}
      title={`Repository ${name}`}
      actions={
        <Action label="Poll now" done="Poll requested" run={() => call('POST', v1`/git/repositories/${name}/poll`)} />
      }
    >
      <Facts
        items={{
          URL: url,
          'Latest commit': commitText(commit),
          Environment: [...envFiles, ...variables].join(', ') || NONE,
        }}
      />
      {(error || warnings.length > 0) && <Notice>{[error ?? [], warnings].flat().join('\n')}</Notice>}
      <Table
        rows={items.filter(({ repository }) => repository === name)}
        id={({ stack }) => stack}
        columns={{
          Stack: ({ stack, deployed, state }) =>
            deployed && state !== 'down' ? <Link to="stacks" name={stack} /> : stack,
          Commit: ({ deployed }) => commitText(deployed),
          State: ({ state, detail }) => <StateWithReason state={state} reason={detail} />,
          Granted: grantText,
          Actions: (link) => <Decide link={link} />,
        }}
      />
    </Card>
  ));
}

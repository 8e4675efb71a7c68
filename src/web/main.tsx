import { type FunctionComponent, render } from 'preact';
import { useEffect, useErrorBoundary, useLayoutEffect, useRef } from 'preact/hooks';
import { ConnectionBanner } from './components/connection.tsx';
import { toast } from './components/forms.tsx';
import { Empty, ErrorNotice, NotFound } from './components/layout.tsx';
import { lazy } from './components/lazy.tsx';
import { applyTheme, Sidebar } from './components/sidebar.tsx';
import { Machine, Machines } from './pages/machines.tsx';
import { Overview } from './pages/overview.tsx';
import { resumeSession, SignIn } from './pages/sign-in.tsx';
import { Stack, Stacks } from './pages/stacks.tsx';
import { Task } from './pages/task.tsx';
import { Tasks } from './pages/tasks.tsx';
import { cluster, connectionError, watchCluster } from './state/cluster.ts';
import { route } from './state/router.ts';
import { identity } from './state/session.ts';
import { useStore } from './state/store.ts';
import './styles/base.css';
import './styles/shell.css';
import './styles/components.css';
import './styles/table.css';

const TOAST_MS = 5000;
const Deploy = lazy(() => import('./pages/deploy.tsx'), 'Deploy');
/** `#/SECTION` and `#/SECTION/NAME/...`. */
const PAGES = new Map<string, [index: FunctionComponent, detail?: FunctionComponent<{ name: string; rest: string[] }>]>(
  [
    ['', [Overview]],
    ['machines', [Machines, Machine]],
    ['tasks', [Tasks, Task]],
    ['stacks', [Stacks, Stack]],
    ['domains', [lazy(() => import('./pages/domains.tsx'), 'Domains')]],
    [
      'volumes',
      [lazy(() => import('./pages/volumes.tsx'), 'Volumes'), lazy(() => import('./pages/files.tsx'), 'VolumeFiles')],
    ],
    ['offsite', [lazy(() => import('./pages/offsite.tsx'), 'Offsite')]],
    ['images', [lazy(() => import('./pages/images.tsx'), 'Images')]],
    ['secrets', [lazy(() => import('./pages/secrets.tsx'), 'Secrets')]],
    ['users', [lazy(() => import('./pages/account.tsx'), 'Account')]],
    ['tokens', [lazy(() => import('./pages/tokens.tsx'), 'Tokens')]],
    ['deploy', [() => <Deploy name="task" />, Deploy]],
    ['jobs', [lazy(() => import('./pages/jobs.tsx'), 'Jobs'), lazy(() => import('./pages/job.tsx'), 'Job')]],
    ['code', [lazy(() => import('./pages/code.tsx'), 'Runs'), lazy(() => import('./pages/code.tsx'), 'Run')]],
    ['executors', [lazy(() => import('./pages/executors.tsx'), 'Executors')]],
    ['chains', [lazy(() => import('./pages/chains.tsx'), 'Chains'), lazy(() => import('./pages/chains.tsx'), 'Chain')]],
    [
      'strategies',
      [
        lazy(() => import('./pages/strategies.tsx'), 'Strategies'),
        lazy(() => import('./pages/strategies.tsx'), 'Strategy'),
      ],
    ],
    ['alerts', [lazy(() => import('./pages/alerts.tsx'), 'Alerts')]],
    ['events', [lazy(() => import('./pages/events.tsx'), 'Events')]],
  ],
);

function Page({ parts: [section = '', name, ...rest] }: { parts: string[] }) {
  const [error] = useErrorBoundary(console.error);
  const [Index, Detail] = PAGES.get(section) ?? [];
  if (error) return <ErrorNotice error={new Error(`This page failed; reload to retry.\n${error}`)} />;
  if (name !== undefined && Detail) return <Detail name={name} rest={rest} />;
  return Index ? <Index /> : <NotFound what="such page" />;
}

function Toast() {
  const message = useStore(toast);
  useEffect(() => {
    if (!message || message.isError || message.stays) return;
    const timer = setTimeout(() => toast.set(undefined), TOAST_MS);
    return () => clearTimeout(timer);
  }, [message]);
  return (
    <div role="status">
      {message && (
        <div class={`toast notice ${message.isError ? 'warn' : 'good'}`}>
          {message.text}{' '}
          {message.isError && (
            <button type="button" onClick={() => toast.set(undefined)}>
              Dismiss
            </button>
          )}
        </div>
      )}
    </div>
  );
}

function Shell() {
  const { parts } = useStore(route);
  const state = useStore(cluster);
  const error = useStore(connectionError);
  const main = useRef<HTMLElement>(null);
  const title = [...parts.slice(0, 2).reverse(), 'task-org'].join(' · ');
  useLayoutEffect(() => {
    const controller = new AbortController();
    void watchCluster(controller.signal);
    return () => controller.abort();
  }, []);
  useLayoutEffect(() => {
    document.title = title;
    main.current?.focus();
    scrollTo(0, 0);
  }, [title]);
  return (
    <div class="shell">
      <button type="button" class="skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Sidebar section={parts[0] ?? ''} />
      <main ref={main} tabIndex={-1}>
        {state ? (
          <>
            <ConnectionBanner />
            <Page key={title} parts={parts} />
          </>
        ) : (
          <>
            <ErrorNotice error={error} />
            <Empty>Connecting…</Empty>
          </>
        )}
        <Toast />
      </main>
    </div>
  );
}

function App() {
  const user = useStore(identity);
  if (user === undefined) return <Empty>Loading…</Empty>;
  return user ? <Shell /> : <SignIn />;
}

document.getElementById('not-loaded')?.remove();
applyTheme();
void resumeSession();
// A link that is pasted into an open tab does not reload the page.
addEventListener('hashchange', () => /^#(code|session)=/.test(location.hash) && resumeSession());
render(<App />, document.getElementById('app') as HTMLElement);

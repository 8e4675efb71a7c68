import type { ComponentChildren } from 'preact';
import { percent } from '../format.ts';
import type { Query } from '../state/query.ts';
import { href } from '../state/router.ts';
import { can, type Role } from '../state/session.ts';

export type Children = { children?: ComponentChildren };
export type Tone = 'good' | 'warn' | 'bad' | 'plain';

export function toneOf(state: string): Tone {
  if (/^(alive|running|serving|healthy|success|succeeded|completed|newest|restored|deployed)$/.test(state))
    return 'good';
  if (/dead|lost|fail|error|unhealthy|killed|timed|invalid/.test(state)) return 'bad';
  return /ing$|suspect|degraded|drain|down|backoff|queued|branch|paused|-back|^held$/.test(state) ? 'warn' : 'plain';
}

export const Badge = ({ state }: { state: string }) => <span class={`badge ${toneOf(state)}`}>{state}</span>;
export const StateWithReason = ({ state, reason }: { state: string; reason: string | null | undefined }) => (
  <>
    <Badge state={state} /> <small>{reason}</small>
  </>
);
export const Empty = ({ children }: Children) => <p class="empty">{children}</p>;
export const Link = ({ to, name }: { to: string; name: string | null | undefined }) =>
  name ? <a href={href(to, name)}>{name}</a> : <span>–</span>;
/** The main action of a view, hidden from roles that may not use it. */
export const PrimaryLink = ({ to, label, needs = 'operator' }: { to: string; label: string; needs?: Role }) =>
  can(needs) ? (
    <a class="button primary" href={to}>
      {label}
    </a>
  ) : null;
export const Notice = ({ tone = 'warn', children }: Children & { tone?: Tone }) => (
  <div class={`notice ${tone}`} role={tone === 'bad' ? 'alert' : 'status'}>
    {children}
  </div>
);
export const ErrorNotice = ({ error }: { error: Error | undefined }) =>
  error ? <Notice tone="bad">{error.message}</Notice> : null;

export const Heading = ({ title, state, children }: Children & { title: string; state?: string }) => (
  <div class="heading">
    <h1>{title}</h1>
    {state && <Badge state={state} />}
    <div class="actions">{children}</div>
  </div>
);

export const Card = ({ title, actions, children }: Children & { title: string; actions?: ComponentChildren }) => (
  <section class="card" aria-label={title}>
    <div class="heading">
      <h2>{title}</h2>
      <div class="actions">{actions}</div>
    </div>
    {children}
  </section>
);

export const Stat = ({
  label,
  value,
  tone = 'plain',
  children,
}: Children & { label: string; value: string | number; tone?: Tone }) => (
  <div class={`card stat ${tone}`}>
    <span>{label}</span>
    <strong>{value}</strong>
    <small>{children}</small>
  </div>
);

/** Leaves out the empty ones. */
export const Facts = ({ items }: { items: Record<string, ComponentChildren> }) => (
  <dl>
    {Object.entries(items)
      .filter(([, value]) => value || value === 0)
      .map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
  </dl>
);

export const Meter = ({ label, share }: { label: string; share: number }) => (
  <div class="meter">
    <span>{label}</span>
    <i>
      <b style={{ width: percent(Math.min(1, share || 0)) }} />
    </i>
    <span>{percent(share || 0)}</span>
  </div>
);

export const Tabs = ({ base, names, current }: { base: string[]; names: string[]; current: string }) => (
  <nav class="tabs" aria-label="Sections">
    {names.map((name) => (
      <a
        key={name}
        href={href(...base, name.toLowerCase())}
        aria-current={name.toLowerCase() === current ? 'page' : undefined}
      >
        {name}
      </a>
    ))}
  </nav>
);

export function Loaded<T>({
  query: { data, error },
  children,
}: {
  query: Query<T>;
  children: (data: T) => ComponentChildren;
}) {
  return (
    <>
      <ErrorNotice error={error} />
      {data === undefined ? !error && <Empty>Loading…</Empty> : children(data)}
    </>
  );
}

export const NotFound = ({ what }: { what: string }) => (
  <>
    <Heading title="Not found" />
    <Empty>
      There is no {what}. <a href="#/">Go to the overview</a>
    </Empty>
  </>
);

/** `outline` is an SVG path in a square of 16 units. */
export const Icon = ({ outline }: { outline: string }) => (
  <svg class="outline" viewBox="0 0 16 16" aria-hidden="true">
    <path d={outline} />
  </svg>
);

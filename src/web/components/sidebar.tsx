import { useEffect, useRef, useState } from 'preact/hooks';
import logo from '../logo.svg';
import { signOut } from '../pages/sign-in.tsx';
import { cluster } from '../state/cluster.ts';
import { can, identity } from '../state/session.ts';
import { useStore } from '../state/store.ts';
import { Choice } from './forms.tsx';
import { Icon } from './layout.tsx';

const THEME_KEY = 'task-org.theme';
const MENU = {
  Cluster: [
    ['', 'Overview', 'M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z'],
    ['machines', 'Machines', 'M2 2h12v5H2zM2 9h12v5H2zM4.5 4.5h1M4.5 11.5h1'],
    ['alerts', 'Alerts', 'M2 12h12l-2-3V6a4 4 0 0 0-8 0v3zM7 14h2'],
    ['events', 'Events', 'M1 8h3l2-5 4 10 2-5h3'],
    ['users', 'Users and devices', 'M8 2a3 3 0 0 0 0 6 3 3 0 0 0 0-6M2 15c0-6 12-6 12 0'],
    ['tokens', 'API tokens', 'M7 8a3 3 0 1 1-6 0 3 3 0 0 1 6 0h8v3M12 8v2'],
  ],
  Applications: [
    ['tasks', 'Tasks', 'M8 1l6 3v8l-6 3-6-3V4zM2 4l6 3 6-3M8 7v8'],
    ['stacks', 'Stacks', 'M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3'],
    ['domains', 'Domains', 'M8 2a6 6 0 0 0 0 12A6 6 0 0 0 8 2c-3 3-3 9 0 12 3-3 3-9 0-12M2 8h12'],
    ['images', 'Images', 'M2 5h9v9H2zM5 5V2h9v9h-3'],
    ['secrets', 'Secrets', 'M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2'],
  ],
  Data: [
    ['volumes', 'Volumes', 'M2 4c0-3 12-3 12 0s-12 3-12 0v8c0 3 12 3 12 0V4M2 8c0 3 12 3 12 0'],
    ['offsite', 'Off-site', 'M2 10v4h12v-4M8 11V2M5 5l3-3 3 3'],
  ],
  Compute: [
    ['jobs', 'Jobs', 'M2 3h7M5 8h9M3 13h8'],
    ['code', 'Compile and run', 'M5 4L1 8l4 4M11 4l4 4-4 4'],
    ['executors', 'Executors', 'M4 4h8v8H4zM6 1v3M10 1v3M6 12v3M10 12v3M1 6h3M1 10h3M12 6h3M12 10h3'],
    ['chains', 'Chains', 'M1 6h4v4H1zM11 2h4v4h-4zM11 10h4v4h-4zM5 8h3M11 4H8v8h3'],
    ['strategies', 'Strategies', 'M2 5h11M10 2l3 3-3 3M14 11H3M6 8l-3 3 3 3'],
  ],
} as const;

export function applyTheme(theme = localStorage.getItem(THEME_KEY) ?? 'system'): string {
  localStorage.setItem(THEME_KEY, theme);
  document.documentElement.dataset.theme = theme;
  return theme;
}

export function Sidebar({ section }: { section: string }) {
  const [theme, setTheme] = useState(() => applyTheme());
  // Only a narrow window folds the menu.
  const [isOpen, setOpen] = useState(false);
  const toggle = useRef<HTMLButtonElement>(null);
  const close = (): void => {
    setOpen(false);
    toggle.current?.focus();
  };
  useEffect(() => {
    const onKey = ({ key }: KeyboardEvent) => isOpen && key === 'Escape' && close();
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  });
  const user = useStore(identity);
  const { self, tasks = [] } = useStore(cluster) ?? {};
  const hidden = [
    !can('admin') && 'tokens',
    !can('admin') && 'alerts',
    !tasks.some(({ domains }) => domains) && 'domains',
  ];
  return (
    <header class={isOpen ? 'sidebar open' : 'sidebar'}>
      <div class="brand">
        <img src={logo} alt="" width="26" height="26" />
        task-org
        <button type="button" ref={toggle} aria-expanded={isOpen} aria-controls="menu" onClick={() => setOpen(!isOpen)}>
          Menu
        </button>
      </div>
      <nav id="menu" class="menu" aria-label="Main">
        {Object.entries(MENU).map(([group, entries]) => (
          <div key={group}>
            <small id={`menu-${group}`}>{group}</small>
            <ul aria-labelledby={`menu-${group}`}>
              {entries
                .filter(([path]) => !hidden.includes(path))
                .map(([path, title, icon]) => (
                  <li key={path}>
                    <a href={`#/${path}`} aria-current={path === section ? 'page' : undefined} onClick={close}>
                      <Icon outline={icon} />
                      {title}
                    </a>
                  </li>
                ))}
            </ul>
          </div>
        ))}
      </nav>
      <div class="account">
        <small>
          {user?.name} · {user?.role}
          {self && ` on ${self}`}
        </small>
        <Choice
          label="Theme"
          value={theme}
          onChange={(value) => setTheme(applyTheme(value))}
          options={['system', 'light', 'dark']}
        />
        <button type="button" onClick={signOut}>
          Sign out
        </button>
      </div>
    </header>
  );
}

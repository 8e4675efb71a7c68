import { href } from '../state/router.ts';
import { can } from '../state/session.ts';
import { lazy } from './lazy.tsx';

export const Edit = lazy(() => import('../pages/edit.tsx'), 'Edit');

export const HistoryLink = ({ stack, label = 'History' }: { stack: string; label?: string }) => (
  <a class="button" href={href('stacks', stack, 'history')}>
    {label}
  </a>
);

export const EditLink = ({ to, name }: { to: 'tasks' | 'stacks'; name: string }) =>
  can('operator') ? (
    <a class="button" href={href(to, name, 'edit')}>
      Edit
    </a>
  ) : null;

import type { RefObject } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';
import { useParam } from './router.ts';

// A browser restores the scroll position before a list has loaded. So each entry of the history keeps its own, for the list to restore.

addEventListener('click', ({ target }) => {
  if (target instanceof Element && target.closest('a')) history.replaceState({ scrollY }, '');
});

/** The file or folder that was shown before the present one. */
export const lastShown = { path: '' };

/**
 * For a list with one item for each path. After Back, it scrolls to where it was left, and then to the entry that was shown last, if
 * that is off the screen. Otherwise it scrolls to the entry that the parameter `at` names.
 */
export function useListPosition(paths: readonly string[]): RefObject<HTMLUListElement | null> {
  const list = useRef<HTMLUListElement>(null);
  const [at, setAt] = useParam('at');
  useLayoutEffect(() => {
    const left = history.state as { scrollY: number } | null;
    if (left) scrollTo(0, left.scrollY);
    const item = list.current?.children[paths.indexOf(left ? lastShown.path : at)];
    if (!item) return;
    const { top, bottom } = item.getBoundingClientRect();
    if (bottom < 0 || top > innerHeight || !left) item.scrollIntoView({ block: 'center' });
    item.querySelector('a')?.focus();
    lastShown.path = '';
    if (at) setAt('');
  }, []);
  return list;
}

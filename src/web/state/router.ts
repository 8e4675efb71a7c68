import { Store, useStore } from './store.ts';

function parse(): { parts: string[]; query: URLSearchParams } {
  const [path = '', search] = location.hash.slice(1).split('?');
  const query = new URLSearchParams(search);
  try {
    return { parts: path.split('/').filter(Boolean).map(decodeURIComponent), query };
  } catch {
    return { parts: ['not-found'], query };
  }
}

export const route = new Store(parse());
addEventListener('hashchange', () => route.set(parse()));

export const href = (...parts: string[]): string => `#/${parts.map(encodeURIComponent).join('/')}`;
export const navigate = (...parts: string[]): void => location.assign(href(...parts));

/** State that lives in the URL, so that it can be linked to. */
export function useParam(name: string, fallback = ''): [string, (value: string) => void] {
  const set = (value: string): void => {
    const { parts, query } = parse();
    if (value === fallback) query.delete(name);
    else query.set(name, value);
    history.replaceState(null, '', href(...parts) + (query.size > 0 ? `?${query}` : ''));
    route.set(parse());
  };
  return [useStore(route).query.get(name) ?? fallback, set];
}

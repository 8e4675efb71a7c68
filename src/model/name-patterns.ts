function matchesCharacter(token: string, character: string): boolean {
  if (!token.startsWith('[') || token === '[') return token === '?' || token === character;
  const isNegated = token.startsWith('[!');
  const ranges = token.slice(isNegated ? 2 : 1, -1).matchAll(/(.)(?:-(.))?/gsu);
  return isNegated !== [...ranges].some(([, from = '', to = from]) => from <= character && character <= to);
}

/**
 * A token is `*`, `?`, a class such as `[a-z]`, or one character.
 * Returns only to the last `*`, so the time is at most the product of both lengths.
 */
export function matchesName(tokens: readonly string[], name: string): boolean {
  const characters = [...name];
  let [next, star, starAt] = [0, -1, 0];
  for (let at = 0; at < characters.length;) {
    const token = tokens[next];
    if (token === '*') [star, starAt] = [next++, at];
    else if (token !== undefined && matchesCharacter(token, characters[at] as string)) [next, at] = [next + 1, at + 1];
    else if (star >= 0) [next, at] = [star + 1, ++starAt];
    else return false;
  }
  return tokens.slice(next).every((token) => token === '*');
}

const folded = (text: string): string => text.normalize('NFC').toLowerCase();

/** Unicode does not split these into a letter and an accent. */
const PLAIN: Readonly<Record<string, string>> = { ø: 'o', ł: 'l', đ: 'd', ı: 'i', ς: 'σ', ß: 'ss', æ: 'ae', œ: 'oe' };

const unaccented = (text: string): string =>
  text
    .normalize('NFD')
    .toLowerCase()
    .replace(/[\u0300-\u036f]/g, '')
    .replace(/[^ -~]/g, (letter) => PLAIN[letter] ?? letter)
    .normalize('NFC');

export type NameTest = (name: string) => boolean;

/** Whether a name contains the pattern, ignoring case and accents. A pattern with `*` or `?` may instead describe the whole name. */
export function matching(pattern: string): NameTest {
  const wanted = folded(pattern);
  const tokens = [...unaccented(/[*?]/.test(pattern) ? pattern : `*${pattern}*`)];
  return (name) => folded(name).includes(wanted) || matchesName(tokens, unaccented(name));
}

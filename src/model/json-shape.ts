import { TaskOrgError } from './errors.ts';
import { MAX_DEPTH, MAX_KEYS } from './schema-coerce.ts';

/**
 * Throws if JSON text is nested too deeply, or has too many values or too large an object. Allocates nothing, whereas JSON.parse
 * takes up to forty times the size of its text. Invalid JSON is left to the parser.
 */
export function checkJsonShape(text: string, maxValues: number): void {
  /** For each open object or array, its keys so far. */
  const keys: number[] = [];
  let values = 1;
  for (let i = 0; i < text.length; i++) {
    const char = text[i];
    if (char === '"') i = endOfString(text, i);
    else if (char === '}' || char === ']') keys.pop();
    else if (char === ':' && keys.length > 0) {
      keys.push((keys.pop() ?? 0) + 1);
      if ((keys.at(-1) ?? 0) > MAX_KEYS) throw invalid(`has a map with more than ${MAX_KEYS} entries`);
    } else if (char === ',' || char === '{' || char === '[') {
      if (++values > maxValues) throw invalid(`has more than ${maxValues} values`);
      if (char !== ',' && keys.push(0) > MAX_DEPTH)
        throw invalid(`is nested too deeply: the limit is ${MAX_DEPTH} levels`);
    }
  }
}

function endOfString(text: string, start: number): number {
  for (let end = text.indexOf('"', start + 1); end >= 0; end = text.indexOf('"', end + 1)) {
    let backslashes = 0;
    while (text[end - backslashes - 1] === '\\') backslashes++;
    if (backslashes % 2 === 0) return end;
  }
  return text.length;
}

const invalid = (problem: string): TaskOrgError => new TaskOrgError('invalid_input', `the body ${problem}`);

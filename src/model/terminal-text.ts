/** C0 and C1 controls, DEL, line separators, and the bidirectional overrides that reorder what is displayed. */
const CONTROLS = /[\p{Cc}\u2028\u2029\u202a-\u202e\u2066-\u2069]/gu;
const SHORT_FORMS: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' };

const escaped = (character: string): string =>
  SHORT_FORMS[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`;

/** Text that stays on one line and cannot control a terminal. */
export const escapeLine = (text: string): string => text.replace(CONTROLS, escaped);

/** Like escapeLine, but keeps newlines and tabs. It uses JSON's escapes, so serialized JSON keeps its value. */
export const escapeText = (text: string): string =>
  text.replace(CONTROLS, (character) => (character === '\n' || character === '\t' ? character : escaped(character)));

export const shortId = (id: string): string => id.slice(-12);

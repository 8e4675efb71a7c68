/** Quoting as in systemd.syntax(7); `%` starts a specifier. */
export const quote = (word: string): string =>
  /^[\w/.=:,+-]+$/.test(word) ? word : JSON.stringify(word).replaceAll('%', '%%');
/** Variables are expanded in arguments, but not in the program's path. */
export const commandLine = (words: readonly string[]): string =>
  words.map((word, i) => quote(i === 0 ? word : word.split('$').join('$$'))).join(' ');

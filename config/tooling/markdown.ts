/** Escapes what Markdown would take for markup. */
export const prose = (text = ''): string => text.replaceAll(/[<*~]/g, '\\$&');

export const table = (head: readonly string[], rows: readonly (readonly string[])[]): string =>
  [head, head.map(() => '---'), ...rows]
    .map((row) => `| ${row.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`)
    .join('\n');

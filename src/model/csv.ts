function cell(value: unknown): string {
  if (typeof value !== 'string') return String(value ?? '');
  // A spreadsheet would run it as a formula.
  const text = /^[\s=+@-]/.test(value) ? `'${value}` : value;
  return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/** RFC 4180, with a header line. Null is an empty field. */
export const toCsv = <Row>(columns: readonly (keyof Row & string)[], rows: readonly Row[]): string =>
  [columns, ...rows.map((row) => columns.map((column) => row[column]))]
    .map((line) => `${line.map(cell).join(',')}\r\n`)
    .join('');

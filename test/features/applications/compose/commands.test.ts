import { expect, it, onTestFinished, vi } from 'vitest';
import { dockerBuildFlags } from '#features/applications/compose/cli/build-command.ts';
import { printTemplate } from '#features/applications/compose/cli/format.ts';
import { selectRows } from '#features/applications/compose/cli/listings.ts';
import { formatLine, wantsColor } from '#features/applications/compose/cli/log-lines.ts';
import { timeFilter } from '#terminal/log-window.ts';
import { parseTime } from '#model/typed-time.ts';
import { publishedAddress } from '#features/applications/compose/cli/port.ts';
import type { Replica } from '#features/applications/compose/cli/replicas.ts';
import { decimalSize } from '#features/applications/compose/cli/sizes.ts';

const NOON = Date.UTC(2026, 0, 31, 12);

it('reads the times of --since as Docker does, without a zone as local time', async () => {
  const read = async (text: string): Promise<number> => (await parseTime('--since', text, 'start', NOON)).atMs - NOON;
  vi.stubEnv('TZ', 'Asia/Tokyo');
  const texts = ['1h30m', '-10s', '1769860800', '1769860800.5', '2026-01-31T12:00:00.25Z', '2026-01-31T13+01:00'];
  expect(await Promise.all(texts.map(read))).toEqual([-5_400_000, 10_000, 0, 500, 250, 0]);
  expect(await read('2026-01-31T21:00')).toBe(0);
  expect(await read('2026-02-01')).toBe(3 * 3_600_000);
  vi.unstubAllEnvs();
  for (const text of ['', '2026-02-30', '2026-13-01', '2026-01-31T25:00'])
    await expect(read(text), text).rejects.toThrow('expected an age');
});

it('keeps the lines inside the window, and removes the timestamps that only the filter needed', () => {
  const at = (second: number): string => `2026-01-31T12:00:0${second}.000000001Z `;
  const lines = [`${at(0)}early`, 'its rest', `${at(2)}long ${at(2)}line`, 'its rest', `${at(4)}late`];
  const window = { since: NOON + 1000, until: NOON + 3000 };
  expect(lines.map(timeFilter(window))).toEqual([undefined, undefined, 'long line', 'its rest', undefined]);
  expect(timeFilter({ ...window, timestamps: true })(`${at(2)}x`)).toBe(`${at(2)}x`);
});

it('lets only colours reach a terminal, and leaves piped output as it is', () => {
  const line = '\u001b[31mred\u001b[2J';
  const style = { prefix: 'a | ', isTerminal: true, color: 1 };
  expect(formatLine(line, style)).toBe('\u001b[33ma | \u001b[0m\u001b[31mred\\u001b[2J\u001b[0m');
  expect(formatLine(line, { ...style, color: undefined })).toBe('a | red\\u001b[2J');
  expect(formatLine(line, { ...style, color: undefined, isTerminal: false })).toBe(`a | ${line}`);
  expect([{}, { NO_COLOR: '1' }, { COMPOSE_ANSI: 'never' }].map((env) => wantsColor(true, env))).toEqual([
    true,
    false,
    false,
  ]);
  expect([{}, { COMPOSE_ANSI: 'always' }].map((env) => wantsColor(false, env))).toEqual([false, true]);
});

it("selects replicas by Docker's statuses", () => {
  const rows = ['running', 'finished', 'failed', 'backoff', 'pending', 'lost'].map((state) => ({ state }));
  const states = (status: string[], filter: string[] = []) =>
    selectRows(rows, { status, filter }).map(({ state }) => state);
  expect(states([])).not.toContain('finished');
  expect(states(['exited'])).toEqual(['finished', 'failed']);
  expect(states(['running'], ['status=restarting'])).toEqual(['running', 'backoff']);
  expect(states(['created', 'dead'], ['state=lost'])).toEqual(['lost']);
  expect(() => states(['up'])).toThrow('expected one of');
});

it('finds a published port by its number and protocol', () => {
  const ports = [{ container: 53, protocol: 'udp', host: 5353, hostIp: '::1' }];
  const replica = { name: 'a-b-1', task: { ingress: ['8080->80/tcp'] }, ports } as unknown as Replica;
  expect(publishedAddress(replica, '80/tcp')).toMatchObject({ address: '0.0.0.0:8080', isEverywhere: true });
  expect(publishedAddress(replica, '53/udp')).toMatchObject({ address: '[::1]:5353', isEverywhere: false });
  expect(() => publishedAddress(replica, '53/tcp')).toThrow('does not publish 53/tcp');
});

it('takes a build argument without a value from the variables', () => {
  const flags = { buildArg: ['A=1=2', 'B', 'UNSET', 'C='], cache: true };
  expect(dockerBuildFlags(flags, { variables: new Map([['B', 'x y']]) })).toEqual([
    '--build-arg=A=1=2',
    '--build-arg=B=x y',
    '--build-arg=C=',
  ]);
});

it('prints sizes with three digits', () => {
  expect([0, 999, 4_261_550, 999_999].map(decimalSize)).toEqual(['0B', '999B', '4.26MB', '1MB']);
});

it('lists only replicas with a process for a script, and the others in the table too', () => {
  const rows = ['running', 'failed', 'backoff', 'pending', 'lost'].map((state) => ({ state }));
  for (const flags of [{ quiet: true }, { services: true }, { format: 'json' }, { format: '{{.Name}}' }])
    expect(selectRows(rows, { status: [], ...flags })).toEqual([{ state: 'running' }, { state: 'backoff' }]);
  expect(selectRows(rows, { status: [], format: 'table' })).toEqual(rows);
});

it('fills fields into a template, and refuses what it cannot fill in, also without rows', () => {
  const write = vi.spyOn(process.stdout, 'write').mockReturnValue(true);
  onTestFinished(() => write.mockRestore());
  const titles = { Name: 'NAME', Code: 'CODE' };
  printTemplate('{{.Name}}\\t{{ json .Name }} {{json .}}', titles, [{ Name: '$& {{.Code}}', Code: 3 }]);
  expect(write.mock.calls).toEqual([['$& {{.Code}}\t"$& {{.Code}}" {"Name":"$& {{.Code}}","Code":3}\n']]);
  for (const template of ['xml', '{{.Labels}}', '{{.constructor}}', '{{.}}', '{{if .Name}}x{{end}}', '{{.Name}} {{'])
    expect(() => printTemplate(template, titles, []), template).toThrow('expected table, json');
});

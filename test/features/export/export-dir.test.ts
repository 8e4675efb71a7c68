import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { keyFor } from '../../../src/features/export/export-dir.ts';
import { lockExport } from '../../../src/features/export/export-lock.ts';
import { formatRecoveryKey, newRecoveryKey, parseRecoveryKey } from '../../../src/features/export/recovery-key.ts';
import { DATA_KEY, type TestExport, testExport } from './directory.ts';

let made: TestExport;
beforeEach(async () => {
  made = await testExport();
});
afterEach(() => made.remove());

describe('the recovery key', () => {
  it('is found again by its cluster, also after new data keys; nobody else has it', async () => {
    const later = [new Uint8Array(32).fill(8), DATA_KEY];
    expect(await keyFor(made.dir, 'c1', later, undefined)).toEqual({ key: Buffer.from(made.key), save: undefined });
    expect(await keyFor(made.dir, 'c1', later, made.key)).toMatchObject({ save: undefined });
    await expect(keyFor(made.dir, 'c1', later.slice(0, 1), undefined)).rejects.toThrow(
      /its recovery key cannot be unsealed/,
    );
    await expect(keyFor(made.dir, 'c1', later, newRecoveryKey())).rejects.toThrow(/another recovery key/);
    expect(readFileSync(join(made.dir, 'export.json'), 'utf8')).not.toContain(
      Buffer.from(made.key).toString('base64url'),
    );
  });

  it('is not made for the directory of another cluster, nor for one that holds other things', async () => {
    await expect(keyFor(made.dir, 'c2', [DATA_KEY], undefined)).rejects.toMatchObject({
      code: 'refused',
      message: `${made.dir} holds exports of another cluster (c1)`,
    });
    const home = join(made.dir, 'home');
    mkdirSync(home);
    writeFileSync(join(home, 'letter'), 'dear');
    await expect(keyFor(home, 'c1', [DATA_KEY], undefined)).rejects.toThrow(/is not empty/);
  });

  it('mends a header that was lost or damaged, when it is given once more', async () => {
    const header = join(made.dir, 'export.json');
    await made.add(1, ['web']);
    writeFileSync(header, 'no JSON');
    await expect(keyFor(made.dir, 'c1', [DATA_KEY], undefined)).rejects.toThrow(`${header} is damaged`);
    const { save } = await keyFor(made.dir, 'c1', [DATA_KEY], made.key);
    await save?.();
    expect(await keyFor(made.dir, 'c1', [DATA_KEY], undefined)).toMatchObject({ save: undefined });
  });

  it('is read as it was written, and not when a part of it is missing', () => {
    const text = formatRecoveryKey(made.key);
    expect(parseRecoveryKey(` ${text.slice(0, 20)}\n${text.slice(20)}\n`)).toEqual(new Uint8Array(made.key));
    const swapped = text.slice(0, -2) + (text.at(-2) === 'A' ? 'B' : 'A') + text.at(-1);
    for (const wrong of [text.slice(0, -1), swapped, `torg1_${text.slice(9)}`, ''])
      expect(() => parseRecoveryKey(wrong), wrong).toThrow(/no recovery key/);
  });
});

describe('two exports at once', () => {
  it('into one directory: the second is refused, and goes on after the first, or when that has died', async () => {
    const release = await lockExport(made.dir);
    await expect(lockExport(made.dir)).rejects.toMatchObject({
      code: 'busy',
      message: expect.stringContaining(`by process ${process.pid} on ${hostname()}`),
    });
    await release();
    const gone = spawnSync('true');
    writeFileSync(join(made.dir, 'exporting'), JSON.stringify({ host: hostname(), pid: gone.pid, startTicks: 1 }));
    await (await lockExport(made.dir))();
    expect(existsSync(join(made.dir, 'exporting'))).toBe(false);
    // Whether it lives on another machine nobody here can tell.
    writeFileSync(join(made.dir, 'exporting'), JSON.stringify({ host: 'elsewhere', pid: gone.pid, startTicks: 1 }));
    await expect(lockExport(made.dir)).rejects.toMatchObject({ hint: expect.stringContaining('remove') });
  });
});

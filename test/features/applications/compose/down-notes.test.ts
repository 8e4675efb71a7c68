import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { down } from '#features/applications/compose/cli/down.ts';

const readFile = (path: string) => (existsSync(path) ? readFileSync(path, 'utf8') : undefined);

it.each([
  [{ phase: 'adopted' }, 0, true],
  [undefined, 1000, true],
  [undefined, 0, false],
])(
  'down mentions eject only for a stack that came from Docker: %j, imported at %d',
  async (adoption, importedAt, mentionsEject) => {
    const dir = mkdtempSync(join(tmpdir(), 'down-'));
    const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
    onTestFinished(() => {
      vi.restoreAllMocks();
      rmSync(dir, { recursive: true });
    });
    vi.spyOn(process.stdout, 'write').mockReturnValue(true);
    writeFileSync(
      join(dir, 'compose.yaml'),
      'name: s\nservices: {db: {image: a, volumes: ["d:/d"]}}\nvolumes: {d: }\n',
    );
    const client = {
      json: async () => ({ tasks: ['s-db'], items: [{ importedAt }] }),
      get: async () => ({ adoption, items: [], tasks: [] }),
    };
    await down(client as never, { cwd: dir, environment: {}, readFile }, {});
    const notes = write.mock.calls.join('');
    expect(notes).toContain('the present data is in the cluster');
    expect(notes.includes('eject')).toBe(mentionsEject);
  },
);

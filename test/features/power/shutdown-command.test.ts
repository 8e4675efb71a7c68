import { expect, onTestFinished, test, vi } from 'vitest';
import { shutdown } from '../../../src/features/power/cli.ts';
import { TaskOrgError } from '../../../src/model/errors.ts';

const gone = () => Promise.reject(new TaskOrgError('unreachable', 'no peer is running here'));
const refused = () => Promise.reject(new TaskOrgError('forbidden', 'an admin is needed'));
const answers = async () => ({});

test.each([
  ['is not there', { get: gone, json: answers }, 'no peer is running here'],
  ['refuses', { get: answers, json: refused }, 'an admin is needed'],
  ['switches off before it answers', { get: answers, json: gone }, 'went silent during the shutdown'],
])('a peer that %s', async (_name, client, message) => {
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  onTestFinished(() => stderr.mockRestore());
  await expect(shutdown(client as never, { yes: true, timeout: 60, format: 'table' })).rejects.toThrow(message);
});

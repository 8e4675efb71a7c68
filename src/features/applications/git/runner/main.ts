import { flushCompileCache } from 'node:module';
import { answerRequests } from '#adapters/process/request-process.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { describeError } from '../errors.ts';
import { compare } from './compare.ts';
import type { Answer, Answers, Request } from './protocol.ts';
import { scan } from './scan.ts';

// The runner reads a commit as `compose update --files` reads a folder. That is too much work for the agent's event loop.

// A file's mode is part of a bind, and must be the same on every machine. The directory above the checkout is private.
process.umask(0o022);

let upload: (() => Promise<void>) | undefined;

async function answer(request: Request): Promise<Answers[keyof Answers]> {
  if (request.type === 'upload') return (await upload?.()) ?? {};
  // The last comparison has left this process in a checkout that is about to be deleted.
  process.chdir('/');
  if (request.type === 'scan') return await scan(request);
  const { upload: next, ...comparison } = await compare(request);
  upload = next;
  // This process is killed after each round, and would then compile all its code again for the next commit.
  flushCompileCache();
  return comparison;
}

answerRequests<Request>((request) =>
  answer(request).then(
    (result): Answer => ({ result }),
    (cause: unknown): Answer => {
      const { code, retryable } = toTaskOrgError(cause);
      // Users know a file by its path in the repository.
      const root = request.type === 'upload' ? undefined : `${request.source.root}/`;
      const message = describeError(cause);
      return { error: { code, retryable, message: root ? message.replaceAll(root, '') : message } };
    },
  ),
);

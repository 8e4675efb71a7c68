import { type Static, Type } from 'typebox';
import { Closed } from '#model/closed.ts';

export const PullRequest = Closed({
  image: Type.String({ minLength: 1, maxLength: 512 }),
  maxAgeMs: Type.Optional(
    Type.Integer({
      minimum: 0,
      description: 'skip it if a machine has the image and it was pulled less long ago, counting from 1970 if never',
    }),
  ),
});
export type PullRequest = Static<typeof PullRequest>;

export interface PullResult {
  readonly words: string;
  readonly warnings: readonly string[];
}

/** One line of the response to `POST /images/pull`. The last one has the state `done` or `failed`. */
export type PullLine =
  | { readonly state: 'working'; readonly words: string }
  | ({ readonly state: 'done' } & PullResult)
  | { readonly state: 'failed'; readonly words: string; readonly hint?: string; readonly code?: string };

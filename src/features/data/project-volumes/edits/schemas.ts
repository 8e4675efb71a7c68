import { type Static, Type } from 'typebox';
import { NAME_PATTERN } from '#model/task-spec.ts';
import { fields } from '#services/api/openapi.ts';
import { MAX_BINDS_PER_COMMAND } from '../core/edits.ts';
import { Seed } from '../core.ts';

export const HOMES_FILE = 'bind-homes.json';

const DeployedBind = fields({
  volume: Type.String({ pattern: NAME_PATTERN }),
  seed: Seed,
  skipped: Type.Optional(
    Type.String({ ...Seed, description: "the folder's files, if the user chose not to deliver them" }),
  ),
  source: Type.Optional(
    fields({
      path: Type.String({
        pattern: '^(/(?!\\.\\.?(/|$))[^/\\u0000]+)+$',
        maxLength: 4096,
        description: 'without links',
      }),
      inode: Type.String({ maxLength: 128, description: 'of the path, or of its directory if it is missing' }),
    }),
  ),
});
export type DeployedBind = Static<typeof DeployedBind>;

export const HomesRequest = fields({ binds: Type.Array(DeployedBind, { maxItems: MAX_BINDS_PER_COMMAND }) });
export const HomesView = Type.Object({ warnings: Type.Array(Type.String()) });
export type HomesView = Static<typeof HomesView>;

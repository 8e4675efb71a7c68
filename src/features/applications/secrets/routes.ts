import { type Static, Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { SECRET_KINDS, type SecretKind, SecretName } from '#model/task-secrets.ts';
import { type ApiContext, expectOk, metaOf, proposeCommand } from '#services/api/context.ts';
import { canTrashParts, withTrashRef } from '#services/api/move-to-trash.ts';
import { fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { TrashRef } from '#services/api/schemas-trash.ts';
import { listing } from '#services/api/views.ts';
import { encrypt, fingerprint, keyHistory } from './cipher.ts';
import { createSecret, isSameSecret, removeSecret } from './core.ts';
import {
  SECRET_LIMITS,
  SECRET_METADATA,
  SECRET_TABLES,
  type SecretRecord,
  SecretView,
  usersOf,
  otherUsersOf,
} from './model.ts';
import { parseLogin } from './values.ts';

const CreateBody = fields({
  ...SECRET_METADATA,
  // Checked by hand: a schema error would quote the value.
  data: Type.Unknown({ description: 'the value, as a base64 string' }),
  replace: flag('change an existing value; replicas get it at their next start'),
  versioned: flag('append a keyed digest of the value to the name'),
  dryRun: flag('only return the name'),
});
const Changed = Type.Object({ name: Type.String(), changed: Type.Boolean(), warning: Type.Optional(Type.String()) });
const Removed = Type.Object({ ...Changed.properties, trash: Type.Optional(TrashRef) });

function decodeValue(data: unknown): Buffer {
  const value = Buffer.from(typeof data === 'string' ? data : '', 'base64');
  if (value.toString('base64') !== data)
    throw new TaskOrgError('invalid_input', 'data: expected padded base64 without line breaks');
  if (value.length > SECRET_LIMITS.valueBytes)
    throw new TaskOrgError('invalid_input', `data: expected at most ${SECRET_LIMITS.valueBytes / 1024} KiB`, {
      hint: 'put larger files into a volume',
    });
  return value;
}

export async function storeSecret(
  ctx: ApiContext,
  kind: SecretKind,
  body: Static<typeof CreateBody>,
): Promise<Static<typeof Changed>> {
  const { data, replace = false, versioned, dryRun, ...metadata } = body;
  const value = decodeValue(data);
  const stored = SECRET_TABLES[kind].all(ctx.driver.peer.state());
  const prefix = `${body.name.slice(0, 110)}-`;
  // A restored version has the digest of another cluster's key.
  const restored = [...(versioned && body.stack ? stored.values() : [])].flatMap(({ name, stack, versionOf }) =>
    stack === body.stack && versionOf === undefined && name.slice(0, -16) === prefix ? name : [],
  );
  const forms = keyHistory(ctx.dataKeys).flatMap((keys) => {
    const own = versioned ? prefix + fingerprint(keys, `version/${body.name}`, value).toString('hex', 0, 8) : body.name;
    return [own, ...restored.sort()].map((name) => ({
      name,
      before: stored.get(name),
      sealed: encrypt(keys, `${kind}/${name}`, value),
    }));
  });
  // A value that was stored before a rotation keeps its name and ciphertext, so giving it again changes nothing.
  const unchanged = forms.find(({ before, sealed }) => before && Buffer.compare(before.sealed, sealed) === 0);
  const { name, before, sealed } = unchanged ?? (forms[0] as (typeof forms)[0]);
  const meta = metaOf(ctx);
  const record: SecretRecord = {
    ...before,
    ...metadata,
    ...(versioned && { versionOf: body.name }),
    name,
    createdAt: meta.at,
    sealed,
  };
  if (record.registry !== undefined) {
    if (kind !== 'secret') throw new TaskOrgError('invalid_input', 'registry: only a secret can be a login');
    parseLogin(value);
  }
  const changed = before === undefined || replace || !isSameSecret(before, record);
  if (changed && !dryRun)
    expectOk(await ctx.driver.propose(createSecret.create(meta, { kind, record, replace })), `${kind} ${name}`);
  const { stack } =
    [...SECRET_TABLES[kind].all(ctx.driver.peer.state()).values()].find((one) => one.versionOf === name) ?? {};
  if (versioned || stack === undefined) return { name, changed };
  const warning = `the stack ${stack} does not use this ${kind}: it has its own of that name. Change that one in the project's files, and run task-org compose up`;
  return { name, changed, warning };
}

export function secretRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;
  for (const kind of SECRET_KINDS) {
    app.get(`/${kind}s`, route('viewer', `List ${kind}s, without their values`, listOf(SecretView)), () => {
      const users = usersOf(peer.state(), kind);
      const others = otherUsersOf(peer.state(), kind);
      const items = [...SECRET_TABLES[kind].all(peer.state()).values()]
        .map(
          ({ sealed: _sealed, versionOf: _versionOf, ...shown }): SecretView => ({
            ...shown,
            tasks: [...(users.get(shown.name) ?? [])].sort(),
            ...(others.has(shown.name) && { otherUsers: [...(others.get(shown.name) ?? [])].sort() }),
          }),
        )
        .sort((a, b) => (a.name < b.name ? -1 : 1));
      return listing(ctx, items);
    });
    app.post(
      `/${kind}s`,
      route('operator', `Create a ${kind}; the same value again has no effect`, Changed, { body: CreateBody }),
      ({ body }) => storeSecret(ctx, kind, body),
    );
    app.delete(
      `/${kind}s/:name`,
      route('operator', `Move a ${kind} that no task uses to the trash`, Removed, {
        params: Type.Object({ name: SecretName }),
      }),
      async ({ params: { name } }) => {
        if (SECRET_TABLES[kind].get(peer.state(), name) === undefined)
          throw new TaskOrgError('not_found', `there is no ${kind} ${name}`, { hint: `task-org ${kind} ls` });
        const removal = { kind, name, ...(canTrashParts(ctx) && { trash: true as const }) };
        const { trash } = await withTrashRef(ctx, await proposeCommand(ctx, `${kind} ${name}`, removeSecret, removal));
        return { name, changed: true, ...(trash && { trash }) };
      },
    );
  }
}

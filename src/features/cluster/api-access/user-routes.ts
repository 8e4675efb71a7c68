import { randomBytes } from 'node:crypto';
import type { FastifyRequest } from 'fastify';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { fields, type Routes, route } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { putUser, removeUser, secondFactors, users } from './core.ts';
import type { Credentials } from './credentials.ts';
import { principalOf } from './guard.ts';
import {
  Changed,
  DeviceView,
  NAME_FORMAT,
  Password,
  Role,
  TypedName,
  type UserRecord,
  UserView,
  userName,
} from './model.ts';

const params = Type.Object({ name: TypedName });
const NewUser = fields({ name: TypedName, role: Role, password: Password });
const UserChange = fields({ role: Type.Optional(Role), password: Type.Optional(Password) });

export function userRoutes(app: Routes, api: ApiContext, credentials: Credentials): void {
  const { passwords } = credentials;
  async function save(user: Omit<UserRecord, 'stamp'>, options: { replaces?: string; keepSession?: string } = {}) {
    const body = { user: { ...user, stamp: randomBytes(8).toString('hex') }, ...options };
    await commitAndApply(api, `user ${user.name}`, putUser.create(metaOf(api), body));
    return { changed: true };
  }

  app.get('/users', route('admin', 'List users', itemsOf(UserView)), () => ({
    items: Array.from(users.all(api.driver.peer.state()).values(), ({ name, role, createdAt }) => ({
      name,
      role,
      createdAt,
      ...(secondFactors.get(api.driver.peer.state(), name) && { hasSecondFactor: true }),
    })).sort((a, b) => (a.name < b.name ? -1 : 1)),
  }));
  app.post('/users', route('admin', 'Add a user', Changed, { body: NewUser }), async ({ body }) => {
    if (!NAME_FORMAT.test(userName(body.name)))
      throw new TaskOrgError(
        'invalid_input',
        'name: expected up to 63 of a-z, 0-9 and _.@-, beginning with a letter or digit',
      );
    const password = await passwords.hash(body.password);
    return save({ name: userName(body.name), role: body.role, password, createdAt: api.clock.wall() });
  });
  app.post(
    '/users/:name',
    route('admin', "Change a user's role or password, and sign out their devices", Changed, {
      params,
      body: UserChange,
    }),
    async ({ params: { name }, body }) => {
      const user = await credentials.user(name);
      const { role = user.role } = body;
      if (role === user.role && body.password === undefined) return { changed: false };
      const password = body.password === undefined ? user.password : await passwords.hash(body.password);
      return save({ ...user, role, password }, { replaces: user.stamp });
    },
  );
  app.delete('/users/:name', route('admin', 'Remove a user', Changed, { params }), async (request) => {
    const { name } = await credentials.user(request.params.name);
    await commitAndApply(api, `user ${name}`, removeUser.create(metaOf(api), { name }));
    return { changed: true };
  });
  app.post(
    '/session/password',
    {
      ...route('viewer', 'Change your password, and sign out your other devices', Changed, {
        body: fields({ current: Password, password: Password }),
      }),
      bodyLimit: 2048,
    },
    async (request) => {
      const { user, keepSession } = await credentials.confirmPassword(principalOf(request), request.body.current);
      const password = await passwords.hash(request.body.password);
      return save({ ...user, password }, { replaces: user.stamp, keepSession });
    },
  );
}

export function deviceRoutes(app: Routes, credentials: Credentials): void {
  function visibleTo(request: FastifyRequest) {
    const { id, role, userStamp } = principalOf(request);
    return credentials
      .list()
      .filter(({ kind }) => kind === 'session')
      .map((one) => ({ ...one, isCurrent: one.id === id }))
      .filter((one) => role === 'admin' || one.isCurrent || (userStamp && one.userStamp === userStamp));
  }
  app.get(
    '/devices',
    route('viewer', "Your signed-in devices; for an admin, everybody's", itemsOf(DeviceView)),
    (request) => ({ items: visibleTo(request) }),
  );
  app.delete(
    '/devices/:id',
    route('viewer', 'Sign out one of those devices', Changed, { params: Type.Object({ id: Type.String() }) }),
    async (request) => {
      await credentials.catchUp();
      const session = visibleTo(request).find(({ id }) => id === request.params.id);
      if (!session) throw new TaskOrgError('not_found', 'there is no such device', { hint: 'task-org user devices' });
      await credentials.revoke(session);
      return { changed: true };
    },
  );
}

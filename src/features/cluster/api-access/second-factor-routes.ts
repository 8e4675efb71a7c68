import { randomBytes } from 'node:crypto';
import type { FastifyRequest } from 'fastify';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { fields, type Routes, route } from '#services/api/openapi.ts';
import { secondFactors, setSecondFactor } from './core.ts';
import type { Credentials } from './credentials.ts';
import { principalOf } from './guard.ts';
import {
  Changed,
  Code,
  NewSecret,
  Password,
  type SecondFactor,
  SecondFactorView,
  TypedName,
  type UserRecord,
} from './model.ts';
import type { SecondFactors } from './second-factor.ts';

const PATH = '/session/second-factor';
const Proof = fields({ password: Password, otp: Code });
const Enrolment = fields({ ...Proof.properties, secret: Type.String({ pattern: '^[A-Z2-7]{32}$' }) });
const RecoveryCodes = Type.Object({ recoveryCodes: Type.Array(Type.String({ description: 'shown once' })) });

export function secondFactorRoutes(app: Routes, api: ApiContext, credentials: Credentials, codes: SecondFactors): void {
  const factorOf = (name: string) => secondFactors.get(api.driver.peer.state(), name);
  async function save({ name, stamp: replaces }: UserRecord, more: { factor?: SecondFactor; keepSession?: string }) {
    const body = { name, replaces, stamp: randomBytes(8).toString('hex'), ...more };
    await commitAndApply(api, `user ${name}`, setSecondFactor.create(metaOf(api), body));
    return { changed: true };
  }
  const confirmed = (request: FastifyRequest, password: unknown) =>
    credentials.confirmPassword(principalOf(request), password);

  app.get(PATH, route('viewer', 'Whether you have a second factor', SecondFactorView), (request) => {
    const { name, userStamp } = principalOf(request);
    const factor = userStamp ? factorOf(name) : undefined;
    return { enabled: factor !== undefined, recoveryCodes: factor?.recoveryHashes.length ?? 0 };
  });
  app.get(
    `${PATH}/secret`,
    route('viewer', 'Make a secret for an authenticator app; nothing is stored', NewSecret),
    (request) => codes.newSecret(principalOf(request).name),
  );
  app.post(
    PATH,
    {
      ...route('viewer', 'Turn on your second factor, and sign out your other devices', RecoveryCodes, {
        body: Enrolment,
      }),
      bodyLimit: 2048,
    },
    async (request) => {
      const { password, secret, otp } = request.body;
      const { user, keepSession } = await confirmed(request, password);
      if (factorOf(user.name))
        throw new TaskOrgError('already_exists', 'you have a second factor', { hint: 'turn it off first' });
      const { factor, recoveryCodes } = await codes.create(user.name, secret, otp);
      await save(user, { factor, keepSession });
      return { recoveryCodes };
    },
  );
  app.post(
    `${PATH}/remove`,
    {
      ...route('viewer', 'Turn off your second factor, and sign out your other devices', Changed, { body: Proof }),
      bodyLimit: 2048,
    },
    async (request) => {
      const { user, keepSession } = await confirmed(request, request.body.password);
      if (!factorOf(user.name)) return { changed: false };
      await codes.verify(user, request.body.otp);
      return await save(user, { keepSession });
    },
  );
  app.delete(
    '/users/:name/second-factor',
    route('admin', "Remove a user's second factor, and sign out their devices", Changed, {
      params: Type.Object({ name: TypedName }),
    }),
    async (request) => {
      const user = await credentials.user(request.params.name);
      return factorOf(user.name) ? await save(user, {}) : { changed: false };
    },
  );
}

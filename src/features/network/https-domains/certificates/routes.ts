import { hash, X509Certificate } from 'node:crypto';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { listing } from '#services/api/views.ts';
import { loadClusterCa } from '#features/cluster/api-access/service.ts';
import { retryOrders, setOwnCertificate } from '../core/certificate-commands.ts';
import { certificateFor, certificates, issuerKeys, orders, ownCertificates } from '../core/certificates.ts';
import { namesOf } from '../model.ts';
import { CertificateView } from '../schemas.ts';
import { readKeyPair } from './key-pair.ts';

export function certificateRoutes(app: Routes, api: ApiContext): void {
  const state = () => api.driver.peer.state();

  function views(): CertificateView[] {
    const served = Map.groupBy(namesOf(state()), (name) => certificateFor(state(), name, api.clock.wall()));
    return [...ownCertificates.all(state()), ...certificates.all(state())]
      .map(([id, one]) => {
        const { names, source, issuer, notBefore, notAfter } = one;
        return { id, names, source, issuer, notBefore, notAfter, domains: served.get(one) ?? [] };
      })
      .sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  app.get('/domains/certificates', route('viewer', 'List certificates', listOf(CertificateView)), () =>
    listing(api, views()),
  );
  app.post(
    '/domains/certificates',
    route('admin', 'Add a certificate of your own, in PEM', CertificateView, {
      body: Closed({ chain: Str(32_768), key: Str(16_384) }),
    }),
    async ({ body }) => {
      const pair = readKeyPair(api.dataKeys, body.chain, body.key);
      const now = api.clock.wall();
      if (now < pair.notBefore || now >= pair.notAfter) {
        const [from, to] = [pair.notBefore, pair.notAfter].map((time) => new Date(time).toISOString());
        throw new TaskOrgError(
          'invalid_input',
          `the certificate ${now < pair.notBefore ? `is not valid before ${from}` : `expired at ${to}`}`,
          {
            hint: 'give one that is valid now',
          },
        );
      }
      const id = hash('sha256', new X509Certificate(pair.chain).raw).slice(0, 12);
      const certificate = { ...pair, source: 'own' } as const;
      await commitAndApply(api, 'certificate', setOwnCertificate.create(metaOf(api), { id, certificate }));
      const { names, source, issuer, notBefore, notAfter } = certificate;
      return views().find((one) => one.id === id) ?? { id, names, source, issuer, notBefore, notAfter, domains: [] };
    },
  );
  app.delete(
    '/domains/certificates/:id',
    route('admin', 'Remove a certificate of your own', Type.Object({}), { params: Type.Object({ id: Str(256) }) }),
    async ({ params: { id } }) => {
      await commitAndApply(api, `certificate ${id}`, setOwnCertificate.create(metaOf(api), { id }));
      return {};
    },
  );
  app.post(
    '/domains/retry',
    route('operator', 'Repeat failed orders of certificates now', Type.Object({ names: Type.Array(Type.String()) }), {
      body: Closed({ name: Type.Optional(Str(256)) }),
    }),
    async ({ body }) => {
      const chosen = namesOf(state()).filter((name) => (body.name ?? name) === name);
      if (body.name !== undefined && chosen.length === 0)
        throw new TaskOrgError('not_found', `no domain has the name ${body.name}`, { hint: 'task-org domain ls' });
      const names = chosen.filter((name) => orders.get(state(), name)?.failure);
      await commitAndApply(api, 'retry', retryOrders.create(metaOf(api), body));
      return { names };
    },
  );
  app.get(
    '/domains/ca',
    route('viewer', 'The CA certificate of private names', Type.Object({ pem: Type.String() })),
    async () => ({
      pem: issuerKeys.get(state(), 'ca')?.public ?? (await (await loadClusterCa()).caCertificate(api)),
    }),
  );
}

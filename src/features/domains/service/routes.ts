import { X509Certificate } from 'node:crypto';
import { TaskOrgError } from '../../../model/errors.ts';
import { parseTaskDocument } from '../../../model/task-document.ts';
import { type ApiContext, commitAndApply, expectVersion, metaOf } from '../../../services/api/context.ts';
import { route, type Routes } from '../../../services/api/openapi.ts';
import { listOf } from '../../../services/api/schemas.ts';
import { listing } from '../../../services/api/views.ts';
import { checkIssuerSettings } from '../certificates/settings.ts';
import { configureDomains, SettingsChange } from '../core/commands.ts';
import { proxyDocument } from '../core/managed-tasks.ts';
import { DEFAULT_ACME_URL, DEFAULT_IMAGE, DOMAINS_VERSION, DomainSettings, settingsOf } from '../model.ts';
import { DomainView } from '../schemas.ts';
import { checkReach } from './reach.ts';

function checkSettings({ image, acmeUrl, acmeRoot }: DomainSettings): void {
  const invalid = (message: string) => new TaskOrgError('invalid_input', message, { hint: 'nothing was changed' });
  if (image !== undefined && !parseTaskDocument(proxyDocument(image)).ok)
    throw invalid(`image: expected an image such as ${DEFAULT_IMAGE}, found '${image}'`);
  if (acmeUrl !== undefined && !URL.canParse(acmeUrl)) throw invalid(`acmeUrl: expected a URL, found '${acmeUrl}'`);
  if (acmeRoot?.includes('PRIVATE KEY')) throw invalid('acmeRoot: expected only certificates, and found a private key');
  try {
    if (acmeRoot !== undefined) new X509Certificate(acmeRoot);
  } catch {
    throw invalid('acmeRoot: expected a certificate in PEM');
  }
}

export function domainRoutes(
  app: Routes,
  api: ApiContext,
  list: () => Promise<DomainView[]>,
  verifyImage: (image: string) => Promise<void>,
): void {
  const settings = (): DomainSettings => ({
    image: DEFAULT_IMAGE,
    acmeUrl: DEFAULT_ACME_URL,
    ...settingsOf(api.driver.peer.state()),
  });
  app.get(
    '/domains',
    route('viewer', 'List domains with their certificates and problems', listOf(DomainView)),
    async () => listing(api, await list()),
  );
  app.get('/domains/settings', route('viewer', 'The settings of the domains', DomainSettings), settings);
  app.post(
    '/domains/settings',
    route('admin', 'Change settings of the domains', DomainSettings, { body: SettingsChange }),
    async ({ body }) => {
      expectVersion(api, DOMAINS_VERSION, 'a domain');
      checkSettings(body.set);
      checkIssuerSettings(api.driver.peer.state(), api.dataKeys, body);
      checkReach(api.driver.peer.state(), body.set);
      const image = body.reset.includes('image') ? DEFAULT_IMAGE : body.set.image;
      if (image !== undefined) await verifyImage(image);
      await commitAndApply(api, 'domain settings', configureDomains.create(metaOf(api), body));
      return settings();
    },
  );
}

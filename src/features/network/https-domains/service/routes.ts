import { X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { type Routes, route } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { listing } from '#services/api/views.ts';
import { pageUrls } from '#features/cluster/api-access/model.ts';
import { providerWarnings } from '../certificates/credentials.ts';
import { checkIssuerSettings } from '../certificates/settings.ts';
import { configureDomains, publishPage, SettingsChange } from '../core/commands.ts';
import { proxyDocument } from '../core/managed-tasks.ts';
import {
  DEFAULT_ACME_URL,
  DEFAULT_IMAGE,
  DomainSettings,
  defaultImageOf,
  imageOf,
  PublishedPage,
  pageHosts,
  settingsOf,
} from '../model.ts';
import { DomainView } from '../schemas.ts';
import { checkReach } from './reach.ts';

/** This check is as strict as Caddy, which would refuse its whole configuration. A range of `/0` would make every client a proxy. */
function isRange(text: string): boolean {
  const [, address = '', prefix = '1'] = /^([\da-f:.]+)(?:\/([1-9]\d*))?$/i.exec(text) ?? [];
  const version = isIP(address);
  return version !== 0 && Number(prefix) <= (version === 4 ? 32 : 128);
}

function checkSettings({ image, acmeUrl, acmeRoot, trustedProxies }: DomainSettings): void {
  const invalid = (message: string) => new TaskOrgError('invalid_input', message, { hint: 'nothing was changed' });
  if (image !== undefined && !parseTaskDocument(proxyDocument(image)).ok)
    throw invalid(`image: expected an image such as ${DEFAULT_IMAGE}, found '${image}'`);
  const range = trustedProxies?.find((one) => !isRange(one));
  if (range !== undefined)
    throw invalid(
      `trustedProxies: expected an IP address, or a range such as 192.0.2.0/24 other than /0, found '${range}'`,
    );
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
    image: imageOf(api.driver.peer.state()),
    acmeUrl: DEFAULT_ACME_URL,
    ...settingsOf(api.driver.peer.state()),
  });
  app.get(
    '/domains',
    route('viewer', 'List domains with their certificates and problems', listOf(DomainView)),
    async () => listing(api, await list()),
  );
  const PageUrls = Type.Object({ urls: Type.Array(Type.String()) });
  app.put(
    '/domains/page',
    route('admin', 'Choose where every machine serves the web page', PageUrls, { body: PublishedPage }),
    async ({ body }) => {
      await commitAndApply(api, 'publishing the page', publishPage.create(metaOf(api), body));
      return { urls: pageUrls(pageHosts(api.driver.peer.state())) };
    },
  );
  const ChangedSettings = Type.Object({
    ...DomainSettings.properties,
    warnings: Type.Optional(Type.Array(Type.String())),
  });
  app.get('/domains/settings', route('viewer', 'The settings of the domains', DomainSettings), settings);
  app.post(
    '/domains/settings',
    route('admin', 'Change settings of the domains', ChangedSettings, { body: SettingsChange }),
    async ({ body }) => {
      checkSettings(body.set);
      checkIssuerSettings(api.driver.peer.state(), api.dataKeys, body);
      const warnings = providerWarnings(api.driver.peer.state(), api.dataKeys, body.set);
      checkReach(api.driver.peer.state(), body.set);
      const image = body.reset.includes('image') ? defaultImageOf(api.driver.peer.state()) : body.set.image;
      if (image !== undefined) await verifyImage(image);
      await commitAndApply(api, 'domain settings', configureDomains.create(metaOf(api), body));
      return { ...settings(), ...(warnings.length > 0 && { warnings }) };
    },
  );
}

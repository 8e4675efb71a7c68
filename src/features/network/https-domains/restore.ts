import { X509Certificate } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import type { RecordTable } from '#core/state/descriptors.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { coversName } from '#model/task-domains.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
  type TaskToRestore,
} from '#features/restore-hooks.ts';
import { secretRestore } from '#features/applications/secrets/restore.ts';
import { privateKeyOf, sealKey } from './certificates/keys.ts';
import { acmeUrlOf } from './core/certificate-plan.ts';
import { type Certificate, certificates, type IssuerKey, issuerKeys, ownCertificates } from './core/certificates.ts';
import {
  DEFAULT_IMAGE,
  type DomainSettings,
  domainSettings,
  HEALTH_PATH,
  SETTINGS_ID,
  UNPINNED_IMAGE,
} from './model.ts';

const PROBE_TIMEOUT_MS = 2500;
const MAX_PROBED_NAMES = 4;

interface Target extends Pick<ExportedState, 'records'> {
  readonly dataKeys: readonly string[];
  readonly tasks: readonly TaskToRestore[];
}

const namesOf = (tasks: readonly TaskToRestore[]): string[] =>
  tasks.flatMap(({ document }) => document.domains?.map(({ name }) => name) ?? []);
const settingsIn = (state: Pick<ExportedState, 'records'>): DomainSettings =>
  recordsOf(state, domainSettings).get(SETTINGS_ID) ?? {};
/** An export with the former default image keeps it, since the new cluster may have no registry from which to pull another. */
function exportedSettings(state: ExportedState): DomainSettings {
  const hasUnpinned = state.images?.some(({ name }) => name === normalizeImage(UNPINNED_IMAGE));
  return {
    ...(hasUnpinned && namesOf(state.tasks ?? []).length > 0 && { image: UNPINNED_IMAGE }),
    ...settingsIn(state),
  };
}
const isSameCa = (a: IssuerKey, b: IssuerKey): boolean =>
  new X509Certificate(a.public).publicKey.equals(new X509Certificate(b.public).publicKey);

/** Certificates and their issuers come back before any domain does, so nothing is ordered. Existing ones are kept. */
export function domainRestore(
  client: ApiClient,
  exported: ExportedState,
  only?: readonly TaskToRestore[],
): FeatureRestore {
  const wanted = only && namesOf(only);
  const names = wanted ?? namesOf(exported.tasks ?? []);
  const isWanted = ({ names }: Certificate): boolean =>
    wanted?.some((name) => names.some((pattern) => coversName(pattern, name))) ?? true;
  const chosen = (table: RecordTable<Certificate>) =>
    [...recordsOf(exported, table)].filter(([, one]) => isWanted(one));
  const [obtained, own] = [chosen(certificates), chosen(ownCertificates)];
  const keys = recordsOf(exported, issuerKeys);
  if (wanted && !obtained.some(([, { source }]) => source === 'cluster')) keys.delete('ca');
  const settings = exportedSettings(exported);

  async function importRecords(): Promise<string[]> {
    if (wanted?.length === 0 || obtained.length + own.length + keys.size + Object.keys(settings).length === 0)
      return [];
    const target = await client.get<Target>('/v1/export');
    const problems = await restoreSettings(client, exported, target, only !== undefined);
    const dataKeys = target.dataKeys.map((key) => Buffer.from(key, 'base64url'));
    const add = <T extends { sealedKey: Uint8Array }>(table: RecordTable<T>, id: string, record: T) =>
      importRecord(client, table, id, {
        ...record,
        sealedKey: sealKey(dataKeys, privateKeyOf(exported.dataKeys, record)),
      });
    const [oldCa, presentCa] = [keys.get('ca'), recordsOf(target, issuerKeys).get('ca')];
    const hasOtherCa = oldCa && presentCa && !isSameCa(oldCa, presentCa);
    if (hasOtherCa)
      problems.push(
        'the CA of private domains was not restored: this cluster has another; let clients trust task-org domain ca',
      );
    for (const [id, key] of keys) await add(issuerKeys, id, key);
    for (const [id, one] of own) await add(ownCertificates, id, one);
    for (const [id, one] of obtained) if (!hasOtherCa || one.source !== 'cluster') await add(certificates, id, one);
    return problems;
  }

  /** A cluster that has any setting keeps its record. This comes last, since the hook's task must exist. */
  async function addMissing(key: 'address' | 'hook'): Promise<void> {
    const path = '/v1/domains/settings';
    const set = { [key]: settings[key], ...(key === 'address' && { holdAddress: settings.holdAddress }) };
    if ((await client.get<DomainSettings>(path))[key] === undefined)
      await client.json('POST', path, { set, reset: [] });
  }
  const reach = only ? [] : (['address', 'hook'] as const).filter((key) => settings[key]);

  return {
    ownsRecord: (key) => isRecordOf([certificates, ownCertificates, issuerKeys], key),
    images: wanted?.length ? [normalizeImage(settings.image ?? DEFAULT_IMAGE)] : [],
    importRecords,
    outsideTask: settings.hook,
    specs: reach.includes('address') ? [{ address: settings.address as string }] : [],
    whoAnswers: async () => (settings.hook ? await stillServed(exported.clusterId, names) : []),
    starts: () =>
      reach.map((key) => [`the ${key} of the domains, which sends their clients here`, () => addMissing(key)]),
  };
}

/** Across sites, and for an export that lists no machines, only the names lead to the exported cluster. */
async function stillServed(clusterId: string, names: readonly string[]): Promise<string[]> {
  const ask = async (name: string): Promise<string[]> => {
    const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
    const response = await fetch(`http://${name}${HEALTH_PATH}`, { signal, redirect: 'error' });
    // Another server's page may be of any size.
    if (Number(response.headers.get('content-length')) !== clusterId.length) return [];
    return (await response.text()) === clusterId ? [`the original cluster answers at ${name}`] : [];
  };
  const asked = [...new Set(names)].filter((name) => !name.startsWith('*')).slice(0, MAX_PROBED_NAMES);
  return (await Promise.all(asked.map((name) => ask(name).catch(() => [])))).flat();
}

/** The settings of a group are restored together. A cluster that has set a group's first setting keeps its own group. */
const SETTING_GROUPS = [
  ['image'],
  ['email'],
  ['acmeUrl', 'acmeRoot', 'eabKeyId', 'eabSecret'],
  ['dnsProvider', 'dnsSecret', 'challenge'],
  ['dnsResolver'],
  ['legoImage'],
] as const;

/** A cluster without domains takes these settings and their secrets unless it has chosen its own. Only a full restore brings the others. */
async function restoreSettings(
  client: ApiClient,
  state: ExportedState,
  target: Target,
  isPartial: boolean,
): Promise<string[]> {
  const [exported, present] = [exportedSettings(state), settingsIn(target)];
  const fields: (keyof DomainSettings)[] = SETTING_GROUPS.flatMap((group) =>
    present[group[0]] === undefined ? group : [],
  );
  if (!isPartial) fields.push('trustedProxies');
  const missing = namesOf(target.tasks).length > 0 ? [] : fields.filter((key) => exported[key] && !present[key]);
  const set: DomainSettings = Object.fromEntries(missing.map((key) => [key, exported[key]]));
  const secrets = [set.dnsSecret, set.eabSecret].flatMap((source) => (source ? { source } : []));
  const user = { name: 'domains', document: { secrets }, data: [] };
  const problems = [...((isPartial && (await secretRestore(client, state, [user]).importRecords?.())) || [])];
  const save = (settings: DomainSettings) => client.json('POST', '/v1/domains/settings', { set: settings, reset: [] });
  const { dnsSecret, eabKeyId, eabSecret, ...plain } = set;
  if (Object.keys(plain).length > 0) await save(plain);
  // A secret that was removed before the export must not stop the restore.
  for (const part of [dnsSecret && { dnsSecret }, eabKeyId && eabSecret && { eabKeyId, eabSecret }])
    if (part)
      await save(part).catch((error: unknown) => {
        const { code, message } = toTaskOrgError(error);
        if (code !== 'invalid_input') throw error;
        problems.push(`a setting of the domains was not restored: ${message}`);
      });
  const acmeUrl = acmeUrlOf({ ...present, ...set });
  if (acmeUrl !== acmeUrlOf(exported))
    problems.push(`the CA ${acmeUrlOf(exported)} was not restored: this cluster orders certificates from ${acmeUrl}`);
  if (exported.dnsProvider && !present.dnsProvider && !set.dnsProvider)
    problems.push(
      `the DNS provider ${exported.dnsProvider} was not restored: this cluster has domains; set it with task-org domain configure`,
    );
  return problems;
}

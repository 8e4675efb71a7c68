import { unwatchFile, watchFile } from 'node:fs';
import type { Peer } from '#core/peer/peer.ts';
import { allowListOf } from '#core/state/host-grants.ts';
import type { AllowList } from '#features/context.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { Log } from '#ports/log.ts';
import type { LoadedSettings } from './settings.ts';

/** Polling also follows a file that an editor replaces, or a link that is redirected. */
const POLL_MS = 500;

export interface WatchedAllowList extends AllowList {
  /** The settings as loaded at the start, with the allow-list as it is now. */
  loaded(): LoadedSettings;
  stop(): void;
}

/** Follows `allow` and `allowFromCluster` in the configuration file. `load` reads all settings again, and throws if they are invalid. */
export function watchAllowList(
  first: LoadedSettings,
  load: () => LoadedSettings,
  peer: Pick<Peer, 'state' | 'self'>,
  log: Log,
): WatchedAllowList {
  const { configFile } = first;
  const listeners: (() => void)[] = [];
  let current = first;
  let problem: string | undefined;
  let settling: NodeJS.Timeout | undefined;

  const onEdit = (): void => reload(false);

  function reload(isSettled: boolean): void {
    clearTimeout(settling);
    try {
      const { settings, origins } = load();
      const { allow, allowFromCluster } = settings;
      // A file is empty or missing for a moment while an editor saves it, which must not end an opt-out.
      if (allowFromCluster && !current.settings.allowFromCluster && !isSettled) {
        settling = setTimeout(reload, 2 * POLL_MS, true).unref();
        return;
      }
      const origin = origins.allow ?? 'default';
      const before = current.settings.allow;
      problem = undefined;
      current = {
        ...first,
        settings: { ...first.settings, allow, allowFromCluster },
        origins: { ...first.origins, allow: origin, allowFromCluster: origins.allowFromCluster ?? 'default' },
      };
      const added = allow.filter((entry) => !before.includes(entry));
      const removed = before.filter((entry) => !allow.includes(entry));
      log.info({ added, removed, origin, allowFromCluster }, 'allow-list reloaded; other settings need a restart');
    } catch (error) {
      const { message, details } = toTaskOrgError(error);
      const [issue] = details ?? [];
      const cause = issue === undefined ? message : [issue.path, issue.message].filter(Boolean).join(': ');
      problem = `${configFile} is invalid, so the previous allow-list stays in force: ${cause}`.slice(0, 500);
      log.error({ file: configFile, error: cause }, 'the configuration file is invalid; the allow-list is unchanged');
    }
    for (const listener of listeners) listener();
  }

  if (configFile !== undefined) watchFile(configFile, { interval: POLL_MS, persistent: false }, onEdit);
  const configured = (): readonly string[] => current.settings.allow;
  const acceptsGrants = (): boolean => current.settings.allowFromCluster;
  return {
    file: configFile,
    entries: (grantee) =>
      allowListOf(peer.state(), peer.self, { allow: configured(), acceptsGrants: acceptsGrants() }, grantee ?? 'peer'),
    configured,
    acceptsGrants,
    problem: () => problem,
    onChange: (listener) => void listeners.push(listener),
    loaded: () => current,
    stop: () => {
      clearTimeout(settling);
      if (configFile !== undefined) unwatchFile(configFile, onEdit);
    },
  };
}

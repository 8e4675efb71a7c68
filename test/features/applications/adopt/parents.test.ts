import { expect, it } from 'vitest';
import { isParentOfApplications } from '#features/applications/adopt/plan/parents.ts';

/** Each mount is written as `PROJECT PATH[:TARGET]`. */
const uses = (mounts: readonly string[]) =>
  mounts.map((mount) => {
    const [project, realPath = '', target] = mount.split(/[ :]/);
    return { project, service: project, projectDirectory: `/opt/stacks/${project}`, realPath, target, isWritten: true };
  });
const MEDIA = ['sonarr /d/media', 'qbittorrent /d/media/downloads', 'jellyfin /d/media/tv'];

it.each<[string, boolean, string[]]>([
  ['/d/apps', true, ['vault /d/apps/vault']],
  ['/d/apps', true, ['home-assistant /d/apps/HomeAssistant/db', 'paperless-ngx /d/apps/paperless', 'a /d/apps/other']],
  ['/d/apps', true, ['home /d/apps/ha:/config']],
  ['/d', true, [...MEDIA, 'vault /d/vault']],
  ['/d', true, [...MEDIA, 'a /d/books', 'tool /d/apps', 'vault /d/apps/vault']],
  ['/opt/stacks', true, ['vault /d/vault']],
  ['/srv', true, []],
  ['/d/media', false, MEDIA],
  ['/d/books', false, ['calibre /d/books/calibre:/library']],
  ['/d/media', true, ['sonarr /d/media/sonarr:/config']],
  ['/d/media', false, [...MEDIA, 'metube /d/media/metube']],
  ['/d/media', false, ['downloads /d/media/downloads']],
  ['/media', false, ['sonarr /media', 'qbittorrent /media/new']],
  ['/media', true, ['qbittorrent /media/new']],
  ['/d/media', true, ['samba /d/media', 'qbittorrent /d/media/downloads']],
  ['/d/media', false, ['samba /d/media', ...MEDIA]],
])('%s is a parent of applications: %s, with %j', (folder, expected, mounts) => {
  expect(isParentOfApplications(folder, uses(mounts))).toBe(expected);
});

// The Debian package: a release directory in /usr/lib/task-org, with links to it and a systemd unit.
import { execFile, execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, renameSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { gzipSync } from 'node:zlib';
import { PACKAGE_DIR } from '#adapters/host/own-release.ts';
import { PACKAGED_SERVICE } from '#client/local-peer.ts';
import { type Architecture, artifactName } from '#features/cluster/local-install/artifacts.ts';
import {
  NEEDRESTART_FILE,
  NEEDRESTART_RULE,
  renderUnit,
  DROP_INS,
  UNIT,
} from '#features/cluster/local-install/unit.ts';
import { PACKAGES } from '#features/cluster/ssh-install/packages.ts';
import { put, readJson, sourceDate } from './release-inputs.ts';

/** The project has no address, and the domain `invalid` is reserved for saying so. */
const MAINTAINER = process.env.RELEASE_MAINTAINER || 'task-org <task-org@maintainer.invalid>';
/** What Node and the native modules link against, except for libatomic, which is among `PACKAGES`. */
const LIBRARIES = ['libc6 (>= 2.28)', 'libgcc-s1 | libgcc1', 'libstdc++6 (>= 7)'];
/** An installed alternative satisfies these. Debian 13 has the client in docker-cli, and earlier releases in docker.io. */
const RECOMMENDS = [
  'docker.io | docker-ce | moby-engine | podman-docker',
  'docker-cli | docker-ce-cli | moby-cli | podman-docker | docker.io',
  'rclone',
];
/** Essential, so no package names it. */
const ESSENTIAL = 'util-linux';

const packagingFile = (name: string): string => readFileSync(join(import.meta.dirname, 'release-files', name), 'utf8');

function control(version: string, architecture: string, sizeKiB: number): string {
  // Replicated volumes use mount and losetup, which only minimal systems lack.
  const tools = [...Object.values(PACKAGES).map((names) => names['apt-get']), 'mount'];
  return `Package: task-org
Version: ${version}
Architecture: ${architecture}
Maintainer: ${MAINTAINER}
Installed-Size: ${sizeKiB}
Depends: ${[...LIBRARIES, ...new Set(tools.filter((name) => name !== ESSENTIAL))].join(', ')}
Recommends: ${RECOMMENDS.join(', ')}
Section: admin
Priority: optional
Description: container orchestrator without a central store
 Every machine runs one program, a peer. When a machine fails, the others
 restart its containers at the same address and with their data.
 .
 Installing this package starts nothing: run "task-org service install".
 Removing or purging it keeps the data in ${PACKAGED_SERVICE.dataDir}.
`;
}

/** Moves `releaseDir` into the package. */
export async function buildDeb(releaseDir: string, arch: Architecture, outDir: string, quick: boolean): Promise<void> {
  const root = `${releaseDir}-deb`;
  const { id, version } = readJson(join(releaseDir, 'release.json'));
  // In Debian's order, 1.0.0-rc.1 would come after 1.0.0.
  const debianVersion = version.replaceAll('-', '~');
  const architecture = arch === 'x64' ? 'amd64' : arch;
  const date = sourceDate();
  const sh = (script: string): string => execFileSync('sh', ['-ec', script], { cwd: root, encoding: 'utf8' });

  cpSync(join(releaseDir, 'share'), join(root, 'usr/share'), { recursive: true });
  for (const dir of ['usr/bin', 'usr/lib']) mkdirSync(join(root, dir));
  renameSync(releaseDir, join(root, PACKAGE_DIR));
  for (const name of ['task-org', 'task-org-peer'])
    symlinkSync(`../lib/task-org/bin/${name}`, join(root, 'usr/bin', name));
  const unit = renderUnit(PACKAGED_SERVICE, true);
  const header = '# To give the peer options, run: task-org service install -- OPTIONS';
  put(join(root, 'usr/lib/systemd/system', UNIT), unit.replace(/^#.*/, header));
  for (const [path, text] of Object.entries(DROP_INS)) put(join(root, 'usr/lib/systemd/system', path), text);
  put(join(root, NEEDRESTART_FILE), NEEDRESTART_RULE);
  put(join(root, 'DEBIAN/conffiles'), `${NEEDRESTART_FILE}\n`);

  const signature = ` -- ${MAINTAINER}  ${new Date(date * 1000).toUTCString().replace('GMT', '+0000')}`;
  const changelog = `task-org (${debianVersion}) stable; urgency=medium\n\n  * Release ${id}.\n\n${signature}\n`;
  put(join(root, 'usr/share/doc/task-org/changelog.gz'), gzipSync(changelog, { level: 9 }));
  put(join(root, 'usr/share/doc/task-org/copyright'), packagingFile('copyright'));
  put(join(root, 'usr/share/lintian/overrides/task-org'), packagingFile('lintian-overrides'));

  for (const name of ['postinst', 'prerm', 'postrm']) put(join(root, 'DEBIAN', name), packagingFile(name), 0o755);
  put(join(root, 'DEBIAN/md5sums'), sh('find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum'));
  const sizeKiB = Number(
    sh(`find usr -type f -printf '%s\\n' | awk '{ sum += int(($1 + 1023) / 1024) } END { print sum }'`),
  );
  put(join(root, 'DEBIAN/control'), control(debianVersion, architecture, sizeKiB));
  sh(`chmod -R u=rwX,go=rX . && find . -exec touch -h -d @${date} {} +`);
  // Debian 11 cannot read zstd.
  const compression = quick ? ['-Zgzip', '-z1'] : ['-Zxz'];
  const file = join(outDir, artifactName(version, arch, 'deb'));
  await promisify(execFile)('dpkg-deb', ['--root-owner-group', ...compression, '--build', root, file], {
    env: { ...process.env, SOURCE_DATE_EPOCH: String(date) },
  });
}

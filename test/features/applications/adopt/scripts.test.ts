import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import * as fc from 'fast-check';
import { expect, it, onTestFinished } from 'vitest';
import { readHostScripts, withRealPaths } from '#features/applications/adopt/plan/host-scripts.ts';
import { adviseScripts, usesContainer } from '#features/applications/adopt/plan/script-advice.ts';

const subject = {
  name: 'shop',
  directory: '/srv/shop',
  program: '/bin/T',
  containers: [
    { name: 'shopdb', service: 'db', task: 'shop-db', keepsName: false },
    { name: 'web', service: 'web', task: 'shop-web', keepsName: true },
  ],
  folders: ['/home/shop/db'],
  data: [
    { path: '/srv/shop/data', dockerVolume: 'shop_data', place: 'db:/data', inBackup: 'shop-db:volume/v' },
    { path: '/var/lib/docker/volumes/shop_files/_data', dockerVolume: 'shop_files', place: 'db:/files' },
  ],
};

/** ROOT in a text stands for the machine's root directory. */
function advise(files: Record<string, string>) {
  const root = mkdtempSync(join(tmpdir(), 'task-org-scripts-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), text.replaceAll('ROOT', root));
  }
  return adviseScripts(readHostScripts(root), subject).map((one) => ({ ...one, file: one.file.slice(root.length) }));
}
const inCron = (command: string) => advise({ 'etc/cron.d/jobs': `# nightly\n0 3 * * * root ${command}\n` });

it.each([
  ['docker exec shopdb pg_dump | gzip >/b/d.gz', '/bin/T exec shop-db pg_dump | gzip >/b/d.gz'],
  ['/usr/bin/docker exec -i -u pg "shopdb" psql <f', '/bin/T exec -i -u pg "shop-db" psql <f'],
  ['docker exec shopdb pg_dump shopdb', '/bin/T exec shop-db pg_dump shopdb'],
  ['docker stop shopdb; docker container start shopdb', '/bin/T stop shop-db; /bin/T start shop-db'],
  ['docker exec other true && docker restart shopdb', 'docker exec other true && /bin/T restart shop-db'],
  ["docker exec -e 'A=b c' -itu pg shopdb true", "/bin/T exec -e 'A=b c' -itu pg shop-db true"],
  ['docker kill -s HUP shopdb', '/bin/T compose -p shop kill -s HUP db'],
  ['docker cp shopdb:/data/dump /b', '/bin/T compose -p shop cp db:/data/dump /b'],
  [
    'cd /srv/shop && docker compose exec -T db mysqldump -p x',
    'cd /srv/shop && /bin/T compose exec -T db mysqldump -p x',
  ],
  ['docker restart web', '/bin/T restart shop-web'],
  ['docker-compose -p shop restart', '/bin/T compose -p shop restart'],
  ['docker compose -f /srv/shop/compose.yaml pull', '/bin/T compose -f /srv/shop/compose.yaml pull'],
])('replaces %s', (command, expected) => {
  expect(inCron(command)).toMatchObject([{ line: 2, replacement: `0 3 * * * root ${expected}`, notes: [] }]);
});

it.each([
  ['restic backup -x /home', 1],
  ['rsync -aHx / nas:/b', 1],
  ['tar --one-file-system -cf /b/a.tar /home/shop', 1],
  ['restic backup -x /home /home/shop/db', 0],
  ['tar -xf /b/a.tar -C /home', 0],
  ['rsync -a --exclude x /home nas:/b', 0],
])('tells whether %s skips a live folder', (command, count) => {
  const notes = inCron(command).flatMap((one) => one.notes);
  expect(notes.filter((note) => note.includes('would skip /home/shop/db'))).toHaveLength(count);
});

it.each([
  ['tar cf /b/a.tar /srv/shop/data', 'cp db:/data - >FILE.tar'],
  ['cd /srv/shop && tar cf /b/a.tar data', 'cp db:/data - >FILE.tar'],
  ['tar cf /b/a.tar /srv/{wiki,shop}/data', 'cp db:/data - >'],
  ['save() { tar cf /b/a.tar "/srv/$1/$2"; }', 'cp db:/data - >'],
  ['restic backup /srv/', 'cp db:/data - >FILE.tar'],
  ['mv /in/* /srv/shop/data/inbox/', 'cp FILE db:/data/inbox'],
  ['tar czf /b/a.tgz -C /srv shop', 'cp db:/data - >'],
  ['tar xf /b/a.tgz -C /srv/shop/data >/dev/null', 'cp FILE db:/data'],
  ['docker stop other; tar cf /b/a.tar /srv/shop/data', 'volume cp -a shop-db:volume/v/. DIR'],
  ['docker run --rm -v shop_files:/v busybox tar c /v', 'cp db:/files - >FILE.tar'],
  ['docker stop -t 5 shopdb other', 'task-org knows it as shop-db'],
  ['docker pause web', 'task-org knows it as shop-web'],
  ['docker inspect shopdb', 'task-org knows it as shop-db'],
])('explains %s', (command, note) => {
  expect(inCron(command)).toEqual([expect.objectContaining({ notes: [expect.stringContaining(note)] })]);
  expect(inCron(command)[0]?.replacement).toBeUndefined();
});

it.each([
  'docker exec shopdb2 true',
  'docker exec -i web dump >/b/dump',
  'docker logs web; docker cp web:/dump /b; docker inspect web',
  'docker exec other pg_dump shopdb',
  'systemctl reload shopdb',
  'tar czf /b/a.tgz -C /srv wiki',
  'cd /srv/shop && docker compose -p wiki pull',
  'cd /srv && docker compose pull',
  'cd /srv/shop2 && docker compose pull',
  'tar cf /b/a.tar /srv/shopping /tmp',
  'cd / && run-parts /etc/cron.daily',
])('leaves %s alone', (command) => expect(inCron(command)).toEqual([]));

it.each([
  ['docker exec -i shop-db-1 pg_dump >dump', true],
  ['docker cp shop-db-1:/dump /b', true],
  ['docker logs "$C"', true],
  ['docker restart shop-db-1', false],
  ['docker exec shop-db-10 true; echo shop-db-1', false],
])('%s needs the name of the container: %s', (text, isUsed) => {
  const line = {
    file: '/a',
    number: 1,
    text,
    isAtBoot: false,
    variables: new Map([['C', ['shop-db-1']]]),
    directories: [],
  };
  expect(usesContainer([line], 'shop-db-1')).toBe(isUsed);
});

it('follows the scripts that jobs run, with their variables, directories and continued lines', () => {
  const found = advise({
    'var/spool/cron/crontabs/root': '@daily ~/bin/nightly\n',
    'root/bin/nightly':
      '#!/bin/sh\nROOT/opt/dump.sh\ncd /srv/shop\ndocker compose \\\n  stop\ncd /srv/wiki\ndocker compose stop\n',
    'opt/dump.sh': '# docker exec shopdb old\nDB=shopdb\ndocker exec $DB pg_dump\n',
    'opt/unused.sh': 'docker exec shopdb true\n',
  });
  expect(found.flatMap(({ file, line, replacement }) => (replacement ? `${file}:${line} ${replacement}` : []))).toEqual(
    ['/root/bin/nightly:4 /bin/T compose stop', '/opt/dump.sh:3 /bin/T exec $DB pg_dump'],
  );
});

it('follows constants, and lists no line that only sets one', () => {
  const script = `TOP=/srv; export A=1
    STACKS="$TOP"
    cd "$STACKS/shop" || exit
    docker compose exec -T db dump data >$OUT/dump
    tar czf "$OUT/a.tgz" data
    cd "\${STACKS}/wiki"
    tar czf b.tgz data
    tar czf c.tgz -C $STACKS/shop/data .
    X=$X$X`;
  expect(advise({ 'etc/cron.daily/backup': script }).map(({ line, notes }) => [line, notes.length])).toEqual([
    [4, 0],
    [5, 1],
    [8, 1],
  ]);
});

it.each([
  ['etc/cron.d/a', '0 3 * * * owner tar cf /b/a ~/shop/data', 1],
  ['etc/cron.d/a', '0 3 * * * root tar cf /b/a ~/shop/data', 0],
  ['etc/cron.d/a', 'HOME=/srv\n@daily root tar cf /b/a shop', 1],
  ['etc/cron.d/a', '@daily owner ROOT/home.sh', 1],
  ['etc/cron.d/a', '@daily root run-parts ROOT/jobs', 1],
  ['var/spool/cron/crontabs/owner', '@daily tar cf /b/a shop/data', 1],
  ['var/spool/cron/crontabs/owner', '@daily cd ~/shop && docker compose pull', 1],
  ['etc/systemd/system/a.service', 'ExecStart=ROOT/home.sh\nUser=owner', 1],
  ['etc/cron.daily/a', '. ROOT/settings\ntar cf /b/a $TOP/data', 1],
  ['etc/cron.daily/a', `D=\${D:-/srv/shop}\ntar cf /b/a $D`, 1],
  ['etc/cron.daily/a', 'D=$(which docker)\n"$D" exec shopdb true', 1],
  ['etc/cron.daily/a', 'DC="docker compose -p shop"\n$DC pull', 1],
])('knows the home and the variables of %s: %j', (file, text, count) => {
  const machine = {
    'etc/passwd': 'owner:x:9:9::/srv:/bin/sh\n',
    'home.sh': 'S="$HOME/shop"\nrsync -a $S/data /b',
    'jobs/a': '#!/usr/bin/python3\nshutil.copytree("/srv/shop/data", out)',
    settings: 'TOP=/srv/shop',
  };
  expect(advise({ ...machine, [file]: text })).toHaveLength(count);
});

it('follows a symbolic link to a folder', async () => {
  const root = realpathSync(mkdtempSync(join(tmpdir(), 'task-org-scripts-')));
  onTestFinished(() => rmSync(root, { recursive: true }));
  for (const name of ['etc', 'data']) mkdirSync(join(root, name));
  symlinkSync('data', join(root, 'link'));
  writeFileSync(join(root, 'etc/crontab'), `@daily root cp ${root}/link/*.pdf /b`);
  const data = [{ path: join(root, 'data'), dockerVolume: 'shop_data', place: 'db:/data' }];
  expect(adviseScripts(await withRealPaths(readHostScripts(root)), { ...subject, data })).toHaveLength(1);
});

it('names no project in the replacement of a loop over folders', () => {
  const loop = 'for d in /srv/*/; do (cd "$d" && docker compose up -d); done';
  expect(advise({ 'etc/cron.daily/update': loop })).toMatchObject([
    { replacement: loop.replace('docker', '/bin/T'), notes: [expect.stringContaining('several folders')] },
  ]);
});

it('reads any file, and follows no JavaScript', async () => {
  const piece = fc.constantFrom(
    'A=',
    '$A',
    `\${A}`,
    'for A in ',
    'cd ',
    '. ROOT/etc/rc.local',
    ':-',
    '~',
    '/srv/*',
    ' ',
    ';',
    '\n',
    '\\',
    '"',
    '(',
    'docker exec ',
    'shopdb',
  );
  for (const pieces of await fc.sample(fc.array(piece, { maxLength: 60, size: 'max' }), { seed: 92, numRuns: 100 }))
    for (const { text } of advise({ 'etc/rc.local': pieces.join('') })) expect(text).toMatch(/docker|\/srv|\$/);
  expect(advise({ 'etc/crontab': 'ROOT/a.js', 'a.js': '#!/bin/sh\ndocker exec shopdb x' })).toEqual([]);
});

it('says to disable what starts the project at boot, but not a unit that a timer runs', () => {
  const unit = (command: string) =>
    `[Service]\nExecStart=/usr/bin/docker compose ${command}\nWorkingDirectory=/srv/shop\n`;
  const found = advise({
    'etc/crontab': '@reboot root docker start shopdb\n',
    'etc/systemd/system/shop.service': `${unit('up -d')}ExecStop=/usr/bin/docker compose down\n`,
    'etc/systemd/system/update.service': unit('up -d'),
    'etc/systemd/system/update.timer': '',
  });
  expect(found.map(({ replacement, notes }) => replacement ?? notes[0]?.replace(/.*: /, ''))).toEqual([
    'remove this line',
    'systemctl disable shop.service',
    'ExecStart=/bin/T compose up -d',
  ]);
});

it('takes any text, and replaces only lines that call Docker', async () => {
  const word = fc.oneof(
    fc.string({ maxLength: 5 }),
    fc.constantFrom('docker', 'exec', 'compose', 'shopdb', '/srv/shop', '$&'),
  );
  await fc.assert(
    fc.property(fc.array(word), (words) => {
      const text = words.join(' ');
      const lines = [
        { file: '/a', number: 1, text, isAtBoot: false, variables: new Map(), directories: ['/srv/shop'] },
      ];
      for (const { replacement } of adviseScripts(lines, subject))
        expect(replacement === undefined || (text.includes('docker') && replacement.includes('/bin/T '))).toBe(true);
    }),
    { seed: 92, numRuns: 500 },
  );
});

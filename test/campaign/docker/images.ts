import { chmodSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { type ImageRecipes, install } from '#test/fixtures/example-images.ts';
import { writeFiles } from '#test/fixtures/git-server.ts';
import type { Visit } from './history.ts';
import { imageName, OUTSIDE, type Place, RECORDER_PORT, type Tag, TAGS } from './project.ts';

// The one application that all services run, in good and bad versions. Its variables say what it does.

const APPLETS = ['httpd', 'wget', 'kill', 'mkdir', 'usleep'];

/** Port 80 may be published, and port 81 never is. */
const MAIN = `
trap 'exit 0' TERM; trap 'exit 1' USR1; trap : HUP
read -r instance </proc/sys/kernel/random/uuid
call() { wget -qO /dev/null "http://${OUTSIDE}:${RECORDER_PORT}/$PROJECT/$ID/$instance"; }
if [ "$ROLE" = one-shot ]; then call; exit "$EXIT_CODE"; fi
httpd -p 0.0.0.0:80 -h /www; httpd -p 0.0.0.0:81 -h /www
if [ "$ROLE" = worker ]; then while :; do call; usleep 500000; done & fi
while :; do sleep 3600 & wait $!; done`;

/** Saves the query in each place, flushes it, and prints all that the container sees. */
const visitScript = (tag: Tag): string => `
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo "version ${tag}.$REVISION"
for place in $PLACES; do
  mkdir -p /srv/$place && echo "$QUERY_STRING" >>/srv/$place/records && sync /srv/$place/records /srv/$place /srv && echo "saved $place"
  echo records $place $(cat /srv/$place/records)
done
for file in /config/*; do [ ! -f $file ] || echo "file $file=$(cat $file)"; done
echo end`;

/** Undefined for an incomplete answer. */
export function parseVisit(token: string, answer: string): Visit | undefined {
  const lines = answer.trim().split('\n');
  if (lines.at(-1) !== 'end') return undefined;
  const rows = (key: string): string[][] =>
    lines.filter((line) => line.startsWith(`${key} `)).map((line) => line.split(' ').slice(1));
  return {
    token,
    version: rows('version').join(),
    saved: rows('saved').flat() as Place[],
    records: Object.fromEntries(rows('records').map(([place, ...tokens]) => [place, tokens])),
    files: rows('file').flat().join(' '),
  };
}

function writeImage(root: string, tag: Tag, hasVolume: boolean): string[] {
  install(root, []);
  for (const applet of APPLETS) symlinkSync('busybox', join(root, 'bin', applet));
  const scripts = {
    'bin/main': tag === 'crashing' ? 'exit 1' : MAIN,
    'bin/healthy': `exit ${tag === 'unhealthy' ? 1 : 0}`,
    'www/cgi-bin/visit': visitScript(tag),
    'www/cgi-bin/seen': `printf 'Seen: %s\\r\\n\\r\\n' "$REMOTE_ADDR"`,
    'www/cgi-bin/crash': 'kill -USR1 1',
  };
  for (const [path, script] of Object.entries(scripts)) {
    writeFiles(root, { [path]: `#!/bin/sh\n${script}\n` });
    chmodSync(join(root, path), 0o755);
  }
  return ['ENV PATH=/bin', 'CMD ["/bin/main"]', ...(hasVolume ? ['VOLUME /srv/image'] : [])];
}

export const IMAGES: ImageRecipes = Object.fromEntries(
  TAGS.filter((tag) => tag !== 'missing').flatMap((tag) =>
    [false, true].map((hasVolume) => [imageName(hasVolume, tag), (root: string) => writeImage(root, tag, hasVolume)]),
  ),
);

import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Browser, Page, Request } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { TaskOrgClient } from '#entry/index.ts';
import type { RestorePlan, Snapshots } from '#features/data/backup-files/schemas.ts';
import { accessibilityProblems, launchBrowser } from '#test/fixtures/browser.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { drawPhoto, withExif } from '#test/fixtures/photos.ts';

// The application runs on node1, and node2 serves the page. SCREENSHOTS=DIR saves each view that is checked.

const PHONE = { width: 390, height: 844 };
const PHOTO_BYTES = 3 << 20;
const WAIT = { timeout: WAIT_MS };
/** Records each start and each request, and answers with its process id. It takes a while to stop. */
const APPLICATION = `fs.appendFileSync('data/starts', 'x');
  http.createServer(({ url }, response) => { fs.appendFileSync('data/writes', url); response.end(String(process.pid)); })
    .listen(process.argv[1], '127.0.0.1');
  process.on('SIGTERM', () => setTimeout(process.exit, 3000))`;
/** Once the tiles on the screen are drawn, the name of each and the quarter that has a red sun. */
const READ_TILES = `{
  const tiles = [...document.querySelectorAll('li canvas')].filter((one) => {
    const { top, bottom } = one.getBoundingClientRect();
    return bottom > 0 && top < innerHeight;
  });
  tiles.length > 0 && tiles.every((one) => one.width === 192) && tiles.map((one) => [
    one.closest('li').textContent.trim(),
    [[48, 48], [144, 48], [48, 144], [144, 144]].findIndex(([x, y]) => {
      const [red, green] = one.getContext('2d').getImageData(x, y, 1, 1).data;
      return red > 200 && green < 60;
    }),
  ]);
}`;

const cluster = new TestCluster(PATIENT);
const client = new TaskOrgClient({ dataDir: cluster.dataDir(1) });
const errors: string[] = [];
/** Tells a slow browser from a slow peer after a failure. */
const traffic: string[] = [];
/** The addresses of those that have arrived. */
const pictures = new Set<string>();
let browser: Browser;
let page: Page;
let port: number;
let data: string;

const api = <T>(method: string, path: string, body?: object) => cluster.call<T>(2, method, `/v1${path}`, body);
const go = (path: string) => page.goto(new URL(`/#/${path}`, page.url()).href);
const open = (path: string, query = '') =>
  go(`tasks/album/files?path=${encodeURIComponent(`volume/photos/${path}`)}&${query}`);
const see = (text: string) => page.getByText(text).first().waitFor();
const press = (name: string) => page.getByRole('button', { name }).last().click();
const tick = (name: string) => page.getByLabel(`Select ${name}`, { exact: true }).check();
const names = () => page.locator('main li a').allTextContents();
const read = (path: string) => fs.readFileSync(join(data, path), 'utf8');

const link = (name: string) => page.locator('main').getByRole('link', { name, exact: true });
const seePicture = (name: string) => page.getByRole('img', { name, exact: true }).waitFor();
const topOf = async (name: string) => (await link(name).and(page.locator('li a')).boundingBox())?.y ?? -1;
const untilOnScreen = (name: string) =>
  expect.poll(() => topOf(name), WAIT).toSatisfy((top: number) => top >= 0 && top < (page.viewportSize()?.height ?? 0));

/** Waits while pictures keep arriving: beside busy peers, which have priority, the browser can need seconds for each. */
async function tiles(): Promise<[string, number][]> {
  let found: [string, number][] | false = false;
  while (!found) {
    const before = pictures.size;
    await expect
      .poll(async () => (found = await page.evaluate(READ_TILES)) || pictures.size > before, WAIT)
      .toBeTruthy();
  }
  return found;
}

function write(path: string, content: string | Buffer, sizeBytes?: number): void {
  fs.mkdirSync(join(data, path, '..'), { recursive: true });
  fs.writeFileSync(join(data, path), content);
  if (sizeBytes) fs.truncateSync(join(data, path), sizeBytes);
}

async function backUp(): Promise<string> {
  expect(await cluster.cli(2, ['backup', 'now', 'album'])).toMatchObject({ code: 0 });
  return (await api<Snapshots>('GET', '/volumes/album/snapshots')).items[0]?.id ?? '';
}

async function checkView(name: string, settle?: () => Promise<unknown>): Promise<void> {
  for (const size of [{ width: 1366, height: 800 }, PHONE]) {
    await page.setViewportSize(size);
    await settle?.();
    expect.soft(await page.evaluate('document.documentElement.scrollWidth'), name).toBe(size.width);
    for (const colorScheme of ['dark', 'light'] as const) {
      await page.emulateMedia({ colorScheme });
      const dir = process.env.SCREENSHOTS;
      if (dir) await page.screenshot({ path: join(dir, `${name}-${size.width}-${colorScheme}.png`) });
    }
  }
  expect.soft(await accessibilityProblems(page), name).toEqual([]);
}

/** Writes until the returned function is called, which gives every answer or error. */
function startClient(): () => Promise<string[]> {
  const answers: string[] = [];
  const send = async () =>
    (await fetch(`http://127.0.0.1:${port}/${answers.length}`, { signal: AbortSignal.timeout(5000) })).text();
  let last: Promise<unknown> = Promise.resolve();
  const timer = setInterval(() => (last = last.then(async () => answers.push(await send().catch(String)))), 50).unref();
  return () => {
    clearInterval(timer);
    return last.then(() => answers);
  };
}

describe.skipIf(lacks('soak', 'program:chromium'))('the file manager', { timeout: 600_000 }, () => {
  beforeAll(async () => {
    const formed = cluster.fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    [browser, port] = await Promise.all([launchBrowser(), freePort(), formed]);
    await client.tasks.submit(
      sleeper('album', {
        command: [process.execPath, '-e', APPLICATION, String(port)],
        volumes: ['photos:/data'],
        backup: { every: '1h', copies: 1 },
        constraints: ['node.name==node1'],
      }),
    );
    await cluster.untilRunning(1, 'album');
    data = (await client.tasks.exec('album', ['realpath', 'data'])).stdout.toString().trim();
    page = await browser.newPage({ viewport: PHONE, reducedMotion: 'reduce' });
    page.setDefaultTimeout(WAIT_MS);
    page.on('pageerror', (error) => errors.push(error.message));
    page.on('console', (line) => line.text().includes('Content Security Policy') && errors.push(line.text()));
    const note = (what: string, url: string) => traffic.push(`${new Date().toISOString()} ${what} ${url}`);
    page.on('request', (one) => note('sent', one.url()));
    page.on('response', (one) => note(String(one.status()), one.url()));
    page.on('response', (one) => one.ok() && one.url().includes('/picture?') && pictures.add(one.url()));
    await page.goto((await cluster.cli(2, ['ui', '--print'])).stdout.trim());
    await see('album');
  });
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail')
      console.error((await page.locator('main').textContent())?.slice(0, 2000), traffic.slice(-80));
    expect(errors.splice(0)).toEqual([]);
  });
  afterAll(() => Promise.all([browser?.close(), cluster.dispose()]));

  // A third of a core needs ten minutes for the thumbnails. So the real limit is that each step makes progress within WAIT_MS.
  it('finds three of 2,000 deleted photos by their thumbnails, and a client notices nothing of their return', async () => {
    const all = Array.from({ length: 2000 }, (_, i) => `IMG_${i + 1}.jpg`);
    const plain: Buffer[] = [];
    for (let hue = 170; hue < 240; hue += 10) plain.push(await drawPhoto(page, 160, `hsl(${hue} 60% 65%)`));
    const [large, small] = [await drawPhoto(page, 4000, 'gold', 'red'), await drawPhoto(page, 160, 'gold', 'red')];
    const wanted = Object.entries({
      'IMG_8.jpg': withExif(large, small),
      'IMG_777.jpg': large,
      'IMG_1998.jpg': withExif(large, small, 6),
    }).map(([name, jpeg]) => ({ name, content: Buffer.concat([jpeg, randomBytes(PHOTO_BYTES)]) }));
    // The other photos end in a hole, so that they have a real photo's size without its space.
    for (const [i, name] of all.entries())
      write(`trip/${name}`, withExif(plain[i % 7] as Buffer, plain[i % 7] as Buffer), PHOTO_BYTES);
    // Each of the three is first in another backup.
    for (const { name, content } of wanted) {
      write(`trip/${name}`, content);
      await backUp();
    }
    for (const name of all) fs.rmSync(join(data, 'trip', name));
    await backUp();

    const stopClient = startClient();
    const sizes: number[] = [];
    page.on(
      'response',
      (one) => one.url().includes('/picture?') && sizes.push(Number(one.headers()['content-length'])),
    );
    await open('trip', 'view=deleted');
    await tiles();
    expect(sizes.length).toBeLessThan(40);
    await see('500 of 2,000 entries');
    const seen = new Set<string>();
    while (seen.size < all.length) {
      const shown = await tiles();
      expect(shown.map(([name]) => name)).toContain(all[seen.size]);
      for (const [name, sun] of shown) {
        seen.add(name);
        if (sun >= 0) await tick(name);
      }
      const last = page.locator('main li').nth((seen.size - 1) % 500);
      if (seen.size % 500 > 0) await last.evaluate((tile) => tile.scrollIntoView());
      else if (seen.size < all.length) {
        await page.getByText('Next page').click();
        await see(all[seen.size] ?? '');
      }
    }
    expect([...seen]).toEqual(all);
    expect(sizes.filter((size) => size > 100_000)).toHaveLength(1);
    expect(await page.locator('canvas:not([width="0"])').count()).toBeLessThan(40);
    await press('Put back');
    await see('adds 3 entries, replaces 0 and deletes 0. Nothing restarts.');
    await page.locator('dialog [type=submit]').click();
    await see('3 entries are back');

    const answers = await stopClient();
    expect(answers.length).toBeGreaterThan(100);
    expect([...new Set(answers)]).toEqual([expect.stringMatching(/^\d+$/)]);
    expect([read('starts'), read('writes')]).toEqual(['x', answers.map((_, i) => `/${i}`).join('')]);
    expect(fs.readdirSync(join(data, 'trip'))).toHaveLength(3);
    for (const { name, content } of wanted)
      expect(fs.readFileSync(join(data, 'trip', name)).equals(content)).toBe(true);
    const logged = async (route: string) =>
      (await client.audit()).filter(({ path, status }) => path.includes(route) && status === 200);
    await expect
      .poll(() => logged('restore-files'), WAIT)
      .toMatchObject([{ subject: expect.stringMatching(/^3 paths/) }]);
    // One entry stands for the pictures of ten minutes.
    const times = (await logged('/picture?')).map(({ at }) => at);
    const firstAt = Math.min(...times);
    expect(times.filter((at) => at < firstAt + 600_000)).toHaveLength(1);
  }, 3_600_000);

  it('turns an embedded thumbnail as the browser turns the photo, in an older backup', async () => {
    const [photo, sunless] = [await drawPhoto(page, 160, 'skyblue', 'red'), await drawPhoto(page, 160, 'skyblue')];
    for (let i = 1; i <= 8; i++) {
      write(`turned/embedded${i}.jpg`, withExif(sunless, photo, i), PHOTO_BYTES);
      write(`turned/whole${i}.jpg`, withExif(photo, sunless, i));
    }
    write('turned/with a damaged thumbnail.jpg', withExif(photo, Buffer.from('damaged')), PHOTO_BYTES);
    write('turned/raw/empty', '');
    const backup = await backUp();
    fs.rmSync(join(data, 'turned'), { recursive: true });
    await backUp();
    await open('turned', `backup=${backup}`);
    await page.reload();
    await tick('embedded2.jpg');
    await checkView('thumbnails', tiles);
    await press('Select none');
    await page.evaluate('scrollTo(0, 9999)');
    const quarters = [0, 1, 3, 2, 0, 1, 3, 2];
    expect((await tiles()).map(([, sun]) => sun)).toEqual([...quarters, ...quarters, 0]);
  });

  it('loads three thumbnails at a time, cancels those scrolled away, and puts back the largest selection', async () => {
    for (let i = 1; i <= 101; i++) write(`many/${i}.png`, `${i}`);
    await backUp();
    for (let i = 1; i <= 101; i++) fs.rmSync(join(data, `many/${i}.png`));
    await backUp();
    const waiting = new Set<Request>();
    await page.route(/picture\?/, (route) => void waiting.add(route.request()));
    page.on('requestfailed', (request) => waiting.delete(request));
    const isNearTop = () => [...waiting].map((request) => Number(/(\d+)\.png/.exec(request.url())?.[1]) < 50);
    await open('many', 'view=deleted');
    await expect.poll(isNearTop, WAIT).toEqual([true, true, true]);
    await page.evaluate('scrollTo(0, 99999)');
    await expect.poll(isNearTop, WAIT).toEqual([false, false, false]);
    await page.unrouteAll();
    await tick('the first 100');
    await press('Put back');
    await see('adds 100 entries');
    await see('and 80 more');
    await page.locator('dialog [type=submit]').click();
    await see('100 entries are back');
    expect([fs.readdirSync(join(data, 'many')).length, read('starts')]).toEqual([100, 'x']);
  });

  it('marks a damaged picture, tells equal names apart in a plan, and closes the plan on Back', async () => {
    const files = ['years/2025/a.png', 'years/2026/a.png'];
    for (const path of files) write(path, 'damaged');
    const backup = await backUp();
    for (const path of files) fs.rmSync(join(data, path));
    await backUp();
    await page.reload();
    for (const year of [2025, 2026]) {
      await open(`years/${year}`, `backup=${backup}&layout=grid`);
      await page.locator(`main li a[href*="${year}"]`).waitFor();
      await see('No preview');
      await tick('a.png');
    }
    await checkView('no-preview');
    await page.getByLabel('Selection').getByRole('button', { name: 'Put back' }).click();
    await expect
      .poll(() => page.locator('dialog li bdi').allTextContents(), WAIT)
      .toEqual(['2025/a.png', '2026/a.png']);
    await page.goBack();
    await page.locator('dialog').waitFor({ state: 'detached' });
    await see('2 selected');
    await press('Select none');
  });

  describe('a folder of several pages', () => {
    let backup: string;
    beforeAll(async () => {
      const photo = await drawPhoto(page, 160, 'skyblue', 'red');
      for (let i = 1; i <= 1100; i++) write(`long/${i}.jpg`, photo);
      write('long/500.txt', 'no picture');
      write('long/Été/Crème.HEIC', 'unknown format');
      write('long/Été/huge.jpg', photo, 33 << 20);
      const large = await drawPhoto(page, 4000, 'gold', 'red');
      write('long/Été/wide.jpg', large);
      write('long/Été/tall.jpg', withExif(large, photo, 6));
      backup = await backUp();
      fs.rmSync(join(data, 'long'), { recursive: true });
      write('long/kept', '');
      await backUp();
    });

    it.each([
      ['a later page', '', '800.jpg'],
      ['the results of a search', 'q=1', '315.jpg'],
      ['the deleted entries', 'view=deleted', '300.jpg'],
    ])('returns to the same place in %s on Back', async (_what, query, name) => {
      await open('long', query.startsWith('view') ? query : `backup=${backup}&${query}`);
      if (!query) await link('Next page').click();
      await link(name).scrollIntoViewIfNeeded();
      const top = await topOf(name);
      await link(name).click();
      await seePicture(name);
      await page.goBack();
      await expect.poll(() => topOf(name), WAIT).toBeCloseTo(top, -1);
    });

    it('opens a folder at the entry from which its link was followed', async () => {
      await open('long/1090.jpg', `backup=${backup}`);
      await seePicture('1090.jpg');
      await page.getByLabel('Path').getByText('long').click();
      await untilOnScreen('1090.jpg');
      await link('1050.jpg').click();
      await seePicture('1050.jpg');
      await page.getByLabel('Path').getByText('long').click();
      await untilOnScreen('1050.jpg');
    });

    it('steps through the pictures of the list, across its pages', async () => {
      await open('long', `backup=${backup}`);
      await link('Next page').click();
      await link('500.jpg').click();
      for (const [key, name] of [
        ['Right', '501.jpg'],
        ['Left', '500.jpg'],
        ['Left', '499.jpg'],
        ['Right', '500.jpg'],
      ] as const) {
        await page.locator(`[aria-label="${key === 'Left' ? 'Previous' : 'Next'} picture"]:enabled`).waitFor();
        await page.keyboard.press(`Arrow${key}`);
        await seePicture(name);
      }
      await open('long', `backup=${backup}&q=00.jpg&sort=-name&layout=list`);
      await link('1000.jpg').click();
      await press('Previous picture');
      await seePicture('1100.jpg');
      expect(await page.getByLabel('Previous picture').isDisabled()).toBe(true);
      await open('long', 'view=deleted');
      await link('1.jpg').click();
      for (let i = 2; i <= 30; i++) {
        await press('Next picture');
        await seePicture(`${i}.jpg`);
      }
      await page.goBack();
      await untilOnScreen('30.jpg');
    });

    it('gives a picture the screen, or says why there is none', async () => {
      for (const name of ['wide', 'tall']) {
        await open(`long/Été/${name}.jpg`, `backup=${backup}`);
        await checkView(`picture-${name}`, async () => {
          const { width = 0, height = 0 } = page.viewportSize() ?? {};
          const box = await page.getByRole('img', { name: `${name}.jpg` }).boundingBox();
          expect(Math.min((box?.width ?? 0) / width, (box?.height ?? 0) / height)).toBeGreaterThan(0.75);
        });
      }
      await press('Previous picture');
      await see('No preview: the picture is larger than 32');
      await press('Previous picture');
      await see('No preview: the picture is damaged, or this browser');
      await checkView('picture-unreadable');
    });

    it('selects and clears a range with Shift, by the box or by the picture', async () => {
      await open('long', `backup=${backup}`);
      const box = (name: string) => page.getByLabel(`Select ${name}`, { exact: true });
      await tick('3.jpg');
      await box('9.jpg').click({ modifiers: ['Shift'] });
      await see('7 selected');
      await box('6.jpg')
        .locator('..')
        .click({ modifiers: ['Shift'] });
      await see('3 selected');
      expect(await page.locator('li:has(:checked) a').allTextContents()).toEqual(['3.jpg', '4.jpg', '5.jpg']);
      await press('Select none');
    });

    it('searches by a pattern and without accents', async () => {
      await open('long', `backup=${backup}`);
      const search = page.getByLabel('Search names');
      await search.fill('*.heic');
      await expect.poll(names, WAIT).toEqual(['Été/Crème.HEIC']);
      await search.fill('ete');
      await expect.poll(names, WAIT).toEqual(['Été/']);
      const found = async (flag: string) =>
        (await cluster.cli(2, ['volume', 'files', 'album', '--backup', backup, flag, 'creme*'])).stdout;
      expect([await found('--match'), await found('--search')]).toEqual(
        Array(2).fill(expect.stringContaining('Crème.HEIC')),
      );
    });
  });

  it('shows the progress of a slow restore, after which the file is no longer listed as deleted', async () => {
    write('slow/film', 'film');
    await backUp();
    fs.rmSync(join(data, 'slow/film'));
    await backUp();
    await open('slow', 'view=deleted');
    await press('Put back');
    await see('Nothing restarts.');
    const shown = Promise.withResolvers<void>();
    await page.route('**/restore-progress', (route) => route.fulfill({ json: { progress: 'writing 4 GiB: 40 %' } }));
    await page.route('**/restore-files', (route) => shown.promise.then(() => route.continue()));
    await page.locator('dialog [type=submit]').click();
    await see('Restoring: writing 4 GiB: 40 %');
    await checkView('restore-progress');
    shown.resolve();
    await see('film is back');
    await see('No backup has anything that is missing here now.');
    await page.unrouteAll();
  });

  it('warns that a folder whose deletion spanned a backup would return in part, and links to the whole', async () => {
    for (const name of ['a', 'b', 'c']) write(`spanned/hol/${name}`, name);
    for (const path of ['hol/a', 'hol']) {
      await backUp();
      fs.rmSync(join(data, 'spanned', path), { recursive: true });
    }
    await backUp();
    await open('spanned', 'view=deleted');
    await expect.poll(names, WAIT).toEqual([expect.stringContaining('hol')]);
    await press('Put back');
    await see('has 1 entry in this folder that this restore lacks');
    await page.getByRole('link', { name: 'Open that version' }).click();
    await press('Put back folder');
    await see('adds 4 entries');
    await page.keyboard.press('Escape');
  });

  it('sorts, compares two versions of a text, and restores from two backups with one restart', async () => {
    const text = (word: string) => `<script>throw new Error('ran')</script>\nbuy ${word}\n`;
    const files = {
      'note10.html': text('milk'),
      note2: 'first',
      'old/x': '',
      'a.bin': '\0',
      'Tax return of last year.pdf': '12',
    };
    for (const [name, content] of Object.entries(files)) write(`docs/${name}`, content);
    const first = await backUp();
    write('docs/note2', 'second');
    const second = await backUp();
    write('docs/note2', 'third');
    write('docs/note10.html', text('bread'));
    for (const name of ['old/x', 'Tax return of last year.pdf']) fs.rmSync(join(data, 'docs', name));
    await backUp();
    await open('docs');
    await page.reload();
    await expect.poll(names, WAIT).toEqual(['old/', 'a.bin', 'note2', 'note10.html']);
    await press('Size');
    await press('Size ↑');
    await expect.poll(names, WAIT).toEqual(['old/', 'note10.html', 'note2', 'a.bin']);
    await checkView('folder');
    await open('docs', 'view=deleted');
    await see('old/x');
    await checkView('deleted');
    await open('docs/a.bin');
    await see('not UTF-8 text');
    await open('docs/note10.html');
    await see('<script>throw');
    await page.getByLabel('Compared with').selectOption(first);
    await expect
      .poll(() => page.locator('.cm-deletedChunk, .cm-changedLine').allTextContents(), WAIT)
      .toEqual(['buy milk', 'buy bread']);
    await checkView('text');
    await open('docs', `view=changes&from=${first}`);
    await tick('note10.html');
    await open('docs', `backup=${second}`);
    await page.getByText(/^6 ?B$/).waitFor();
    for (const name of ['note2', 'old']) await tick(name);
    await press('Put back');
    await see('adds 1 entry, replaces 2 and deletes 0. It stops and restarts album.');
    await checkView('plan');
    await page.locator('dialog [type=submit]').click();
    await see('restore of files in album.0');
    await see('3 entries are back');
    await expect
      .poll(() => ['starts', 'docs/note10.html', 'docs/note2', 'docs/old/x'].map(read), WAIT)
      .toEqual(['xx', text('milk'), 'second', '']);
  });

  it('keeps a database whole in a selection, and adds nothing if one path is refused', async () => {
    const files = ['db/readme', 'db/app.db', 'db/app.db-wal'];
    for (const path of files) write(path, 'old');
    const backup = await backUp();
    write('db/app.db', 'new');
    const later = await backUp();
    for (const path of ['db/readme', 'db/app.db-wal']) fs.rmSync(join(data, path));
    const [readme, main, log] = files.map((path) => ({ path: `/data/${path}`, backup }));
    const restore = (also: unknown[], more: object) =>
      api<RestorePlan>('POST', '/volumes/album/restore-files', { ...readme, also, ...more });
    await expect(restore([log], { restart: 'never' })).rejects.toThrow('nothing was changed');
    await expect(restore([{ path: '/data/unknown', backup }], { restart: 'never' })).rejects.toThrow('unknown');
    await expect(restore(Array(100).fill(readme), {})).rejects.toThrow('not as expected');
    await expect(restore([main, { ...log, backup: later }], { wholeDatabases: true })).rejects.toThrow('two different');
    expect((await restore([log], { restart: 'if-needed', dryRun: true })).databases).toMatchObject([
      { isPartial: true },
    ]);
    expect(fs.readdirSync(join(data, 'db'))).toEqual(['app.db']);
    expect((await restore([log, main], { wholeDatabases: true })).counts).toEqual({ added: 2, changed: 1, removed: 0 });
    await expect.poll(() => [...files, 'starts'].map(read), WAIT).toEqual(['old', 'old', 'old', 'xxx']);
  });

  it('downloads by a link that only its peer accepts, with the rights of its token', async () => {
    await cluster.untilRunning(1, 'album');
    write("Ann's #1.html", '<script>');
    await backUp();
    await open("Ann's #1.html");
    await see('The present version');
    const [saved] = await Promise.all([page.waitForEvent('download'), press('Download')]);
    expect([saved.suggestedFilename(), fs.readFileSync(await saved.path(), 'utf8')]).toEqual([
      "Ann's #1.html",
      '<script>',
    ]);
    const link = new URL(saved.url());
    const elsewhere = new URL(link);
    elsewhere.port = fs.readFileSync(join(cluster.dataDir(1), 'api.port'), 'utf8').trim();
    expect((await fetch(elsewhere)).status).toBe(401);
    expect(Object.fromEntries((await fetch(link)).headers)).toMatchObject({
      'content-length': '8',
      'content-disposition': 'attachment',
      'content-security-policy': expect.stringContaining('sandbox'),
    });
    const logged = async () => (await client.audit()).filter(({ path }) => /Ann.*\.html$/.test(path));
    // The page's check and both uses of the link, without its code.
    await expect.poll(logged, WAIT).toHaveLength(3);

    let tokens = 0;
    async function statusOf(url: string, rights: object, method = 'GET'): Promise<number> {
      const { token } = await api<{ token: string }>('POST', '/api-tokens', { name: `t${tokens++}`, ...rights });
      const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
      const made = await fetch(`${link.origin}/v1/download-links`, {
        method: 'POST',
        headers,
        body: JSON.stringify({ url }),
      });
      return (made.ok ? await fetch(link.origin + ((await made.json()) as { url: string }).url, { method }) : made)
        .status;
    }
    const [content, role] = ['/v1/volumes/album/content?path=/data/starts', 'operator'];
    expect(await statusOf(content, { role })).toBe(200);
    expect(await statusOf(content, { role: 'submitter' })).toBe(403);
    expect(await statusOf(content, { role, stacks: ['shop'] })).toBe(403);
    expect(await statusOf('/v1/tasks/album', { role }, 'DELETE')).toBe(401);
    expect(await statusOf(content.replace('content', 'picture'), { role })).toBe(400);

    fs.rmSync(join(data, "Ann's #1.html"));
    await backUp();
    await press('Download');
    await page.locator('.toast', { hasText: "volume/photos/Ann's" }).waitFor();
  });

  it('fits ten stacks, the account and the sign-in on both screens', async () => {
    for (const stack of 'immich nextcloud paperless-ngx vaultwarden home-assistant jellyfin gitea pihole mealie wiki'.split(
      ' ',
    ))
      await api('PUT', `/stacks/${stack}`, {
        tasks: ['server', 'database'].map((name) => sleeper(`${stack}-${name}`, { stack })),
      });
    await api('POST', '/users', { name: 'owner', role: 'admin', password: 'correct horse battery' });
    await cluster.untilRunning(2, 'wiki-database');
    await go('');
    await page.evaluate('localStorage.clear()');
    await page.reload();
    await page.getByLabel('User name').fill('owner');
    await page.getByLabel('Password').fill('correct horse battery');
    await checkView('sign-in');
    await page.getByLabel('Password').press('Enter');
    await see('vaultwarden');
    await checkView('overview');
    for (const [view, row] of Object.entries({ tasks: 'gitea-server', stacks: 'gitea' })) {
      await go(view);
      await tick(row);
      await checkView(view);
    }
    await go('users');
    await see('This device');
    await checkView('account');
    await press('Turn on');
    await see('Scan this');
    await checkView('second-factor');
  });
});

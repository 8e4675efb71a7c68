import { readFileSync } from 'node:fs';
import { expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { GIT_NEEDS } from '#test/fixtures/git-server.ts';
import { chapters, GUIDE, isAsShown, type Step, stepsOf } from '#test/fixtures/guide-page.ts';
import { GuideSite } from '#test/fixtures/guide-site.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';

// Runs every code block of the owner's guide, as one story on one lab. It does not run the commands in the prose and the tables.
// Apart from the page's outputs, the data is judged by the reader's record of acknowledged writes, and read through Docker alone.

const WAIT_MS = 120_000;
/** These only report a state, which may still be settling. Every other command gets one attempt. */
const REPEATED = /^task-org (status|why)\b|# repeat until/;
/** After each of these, the data must be what the reader has written. A `curl` that retries follows each power cut. */
const JUDGED = /^task-org (adopt.* --yes|compose update --monitor|git sync|restore|node drain|eject)|^curl -fs/;
/** The installation and the project's own files, which a reader's machine writes to disk long before the next power cut. */
const FLUSHED = /install\.sh|git push/;
/** What the reader copies from an output, by the word that stands for it. */
const PASTED = {
  TOKEN: /torg1_\S+/,
  KEY: /^ssh-ed25519 .+/m,
  POINT: /(?<=back to them: .* --at )p\w+/,
  COPY: /shop-copy-\w+/,
};
const PROGRAMS = [
  'program:docker-compose',
  'program:curl',
  'program:nft',
  'program:conntrack',
  'program:arping',
] as const;
/** install.sh would ask apt for these. */
const RECOMMENDED = ['program:rclone', 'program:wg', 'program:bwrap'] as const;

class Reader {
  readonly notes: string[] = [];
  readonly orders: string[] = [];
  readonly judged: string[] = [];
  readonly #pasted = new Map<string, string>();
  readonly #site: GuideSite;

  constructor(site: GuideSite) {
    this.#site = site;
  }

  async follow(step: Step): Promise<void> {
    if (step.kind === 'command') await this.#type(step.machine, step.command, step.shown);
    else if (step.kind === 'file') await this.#site.run('attic', `cat >${step.name} <<'END'\n${step.text}END`);
    else if (step.kind === 'add-key') this.#site.addDeployKey(this.#pasted.get('KEY') ?? '');
    else if (step.kind === 'pull-plug') await this.#site.pullPlug(step.machine);
    else await this.#site.switchOn(step.machine);
  }

  async #type(machine: string, command: string, shown: string): Promise<void> {
    const typed = command.replaceAll(/\b[A-Z]+\b/g, (word) => this.#pasted.get(word) ?? word);
    const exitCode = Number(/# exits with (\d+)/.exec(command)?.[1] ?? 0);
    const attempt = async () => {
      const output = await this.#site.run(machine, typed, exitCode);
      if (!isAsShown(output, shown)) throw new Error(`${machine}# ${command}\n${output}\nThe page shows:\n${shown}`);
      return { output };
    };
    const { output } = await (REPEATED.test(command)
      ? until('the output is as shown', WAIT_MS, attempt, 1000)
      : attempt());
    for (const [word, pattern] of Object.entries(PASTED)) {
      const [found] = pattern.exec(output) ?? [];
      if (found) this.#pasted.set(word, found);
    }
    const [, note, name] = /^curl -d '(.+)' \S+\/save\/(\w+)$/.exec(command) ?? [];
    if (note && output.includes('saved')) this.notes.push(`/www/notes/${name}:${note}`);
    const [, item] = /insert into orders values \('(\w+)'\)/.exec(command) ?? [];
    if (item && output.includes('INSERT 0 1')) this.orders.push(item);
    if (FLUSHED.test(command)) await this.#site.flush(machine);
    if (JUDGED.test(command)) await this.#judge(command);
  }

  async #judge(command: string): Promise<void> {
    const stores = [
      { container: 'notes-web', written: this.notes, read: ['grep', '-r', '.', '/www/notes'] },
      {
        container: 'shop-db',
        written: this.orders,
        read: ['psql', '-XAtU', 'postgres', '-c', 'select item from orders'],
      },
    ];
    for (const { container, written, read } of stores.filter((store) => store.written.length > 0)) {
      // It waits for a service that is still starting, but its first answer counts.
      const { lines } = await until(`${container} answers after ${command}`, WAIT_MS, async () => ({
        lines: (await this.#site.inContainer(container, read)).split('\n').filter(Boolean),
      }));
      expect(lines.toSorted(), `${container} after ${command}`).toEqual(written.toSorted());
    }
    this.judged.push(command);
  }
}

it.skipIf(lacks('lab', 'volumes', 'postgres', REGISTRY_NEEDS, ...GIT_NEEDS, ...PROGRAMS, ...RECOMMENDED))(
  'the guide prints what it shows, and keeps every note and order from adopt to eject, with the default timeouts',
  { timeout: 900_000 },
  async () => {
    const steps = [GUIDE, ...chapters()].flatMap((page) => stepsOf(readFileSync(page, 'utf8')));
    const site = new GuideSite();
    onTestFinished(() => site.down());
    await site.up();
    const reader = new Reader(site);

    for (const step of steps) await reader.follow(step);

    // An edit of the guide must not take a promise of the README out of this test.
    expect([reader.notes.length, reader.orders.length]).toEqual([3, 4]);
    expect(steps.map(({ kind }) => kind)).toContain('pull-plug');
    const promises = [
      'adopt',
      'compose update',
      'git sync',
      'restore web:',
      'restore shop --at POINT',
      'restore shop --at now',
      'eject',
    ];
    expect(promises.filter((part) => !reader.judged.some((command) => command.includes(part)))).toEqual([]);
    expect(
      steps.filter((step) => step.kind === 'command' && step.command.startsWith('task-org try shop --at')),
    ).not.toEqual([]);
  },
);

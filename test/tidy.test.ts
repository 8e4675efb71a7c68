import { readdirSync, readFileSync } from 'node:fs';
import { basename, join, relative } from 'node:path';
import { describe, expect, it } from 'vitest';
import { importedFile } from '../config/tooling/imported-file.mjs';

// The house rules that a machine can check: which layer may import which, purity of the cores, names and sizes of files.

const root = new URL('..', import.meta.url).pathname;
const files = (dir: string): string[] =>
  readdirSync(join(root, dir), { recursive: true, encoding: 'utf8' })
    .filter((f) => /\.tsx?$/.test(f))
    .map((f) => join(dir, f));
const sources = files('src');
const read = (file: string): string => readFileSync(join(root, file), 'utf8');

/** A file may import from its own layer and from lower ones. Layers of equal rank may not import each other. */
const ORDER: Record<string, number> = {
  model: 0,
  core: 1,
  ports: 2,
  driver: 3,
  adapters: 4,
  services: 4,
  storage: 5,
  client: 5,
  terminal: 6,
  stored: 6,
  features: 7,
  top: 8,
};
const layerOf = (file: string): string => {
  const first = relative('src', file).split('/')[0] ?? '';
  return first in ORDER ? first : 'top';
};
const isPureFeatureFile = (file: string): boolean =>
  /^src\/features\/(cores\.ts|[^/]+\/[^/]+\/(core|model)\b)/.test(file);
const localImports = (file: string): string[] => importsIn(file, read(file)).map(([, target]) => target);

/** Without comments and quoted text: `keep: any side` in a help text is no type. */
const codeOf = (text: string): string =>
  text
    .replace(/\/\*[\s\S]*?\*\//g, '')
    .replace(/\/\/.*$/gm, '')
    .replace(/'(?:[^'\\\n]|\\.)*'/g, "''");

const specifiersIn = (text: string): string[] =>
  [...text.matchAll(/(?:from|import)\s*\(?\s*'([^']+)'/g)].map((m) => m[1] ?? '');

type Import = readonly [file: string, target: string];
/** Including those of types alone, and dynamic ones. */
const importsIn = (file: string, text: string): Import[] =>
  specifiersIn(text)
    .filter((spec) => /^[.#]/.test(spec))
    .map((spec) => [file, importedFile(file, spec)]);

const ENTRY_FILE = /^(model|schemas|document|core|service|client|text|cli|restore|worker|sidecar)\.ts$/;
/** A file beside the areas counts as a feature, so that a cycle through a registration list is found. */
const featureOf = (file: string): string | undefined => /^src\/features\/(?:[^/]+\/)?([^/]+)/.exec(file)?.[1];

const deepImports = (all: readonly Import[]): string[] =>
  all.flatMap(([file, target]) => {
    const [, feature, inside] = /^src\/features\/[^/]+\/([^/]+)\/(.+)/.exec(target) ?? [];
    return inside === undefined || feature === featureOf(file) || ENTRY_FILE.test(inside)
      ? []
      : `${file} imports ${target}`;
  });

function cyclesIn(nodes: readonly string[], next: (node: string) => Iterable<string>): string[] {
  const cycles: string[] = [];
  const done = new Set<string>();
  const visit = (node: string, path: readonly string[]): void => {
    if (path.includes(node)) cycles.push([...path.slice(path.indexOf(node)), node].join(' > '));
    if (path.includes(node) || done.has(node)) return;
    for (const target of next(node)) visit(target, [...path, node]);
    done.add(node);
  };
  for (const node of nodes) visit(node, []);
  return cycles;
}

const coreFolderOf = (file: string): string | undefined => /^src\/core\/([^/]+)/.exec(file)?.[1];

function folderCycles(all: readonly Import[], folderOf: (file: string) => string | undefined): string[] {
  const graph = new Map<string, Set<string>>();
  for (const [from, to] of all.map((pair) => pair.map(folderOf)))
    if (from !== undefined && to !== undefined && from !== to)
      graph.set(from, (graph.get(from) ?? new Set<string>()).add(to));
  return cyclesIn([...graph.keys()], (folder) => graph.get(folder) ?? []);
}

const SKIPS = [
  /\b(it|test|describe)(\.\w+)*\.(only|skip|todo)\b/,
  /\.runIf\(/,
  /\.skipIf\((?!\s*lacks\([^()]*\),?\s*\))/,
  /\b(it|test|describe)\('',\s*\{[^}]*\b(skip|only|todo):/,
  /(?<!\b(it|test|describe))\.skip\(\)|(?<![.\w])skip\(|\b(context|ctx)\.skip\(/,
];
/** A test that inspects the machine itself can return early or assert less, and nobody notices. */
const PROBES = [/process\.(getuid|platform)\b/, /[!(]findTool\(/, /process\.env\.TASKORG_TEST_(SOAK|DOCKER)/];

const bypassesIn = (file: string, text: string): string[] =>
  [...SKIPS, ...(file.endsWith('.test.ts') ? PROBES : [])].flatMap((rule) => rule.exec(codeOf(text))?.[0] ?? []);

describe('house rules', () => {
  it('imports run one way, and never out of src', () => {
    const wrong: string[] = [];
    for (const file of sources) {
      for (const target of localImports(file).filter((one) => one !== 'package.json')) {
        const [from, to] = [layerOf(file), layerOf(target)];
        if (!target.startsWith('src/') || (to !== from && (ORDER[to] ?? 0) >= (ORDER[from] ?? 0)))
          wrong.push(`${file} imports ${target}`);
      }
    }
    expect(wrong).toEqual([]);
  });

  it('an import that would go up two folders is a subpath import, such as #model/ids.ts', () => {
    const wrong = [...sources, ...files('test')].flatMap((file) =>
      [...read(file).matchAll(/^(?:import|export|\}) [^\n]*?from '(\.\.\/\.\.\/[^']+)';$/gm)]
        .filter(([, spec = '']) => /^(src|test)\//.test(importedFile(file, spec)))
        .map(([, spec]) => `${file}: ${spec}`),
    );
    expect(wrong).toEqual([]);
  });

  it("a feature's model and core import only models and cores", () => {
    const isPure = (file: string): boolean =>
      isPureFeatureFile(file) ||
      ['model', 'core'].includes(layerOf(file)) ||
      (file.endsWith('/schemas.ts') && localImports(file).every(isPure));
    const wrong = sources.filter(isPureFeatureFile).flatMap((file) =>
      localImports(file)
        .filter((target) => !isPure(target))
        .map((target) => `${file} imports ${target}`),
    );
    expect(wrong).toEqual([]);
  });

  it('modules import each other without cycles, even of types', () => {
    // The parts of a simulated world and of its machines refer back to their owner, and use most of it.
    const isOwnerType = (file: string, target: string): boolean =>
      /^src\/chaos\/sim\/(world|machine)\.ts$/.test(target) &&
      new RegExp(`^import type [^;]* from '\\./${basename(target)}';`, 'm').test(read(file));
    const importedBy = (file: string): string[] =>
      localImports(file).filter((target) => /\.tsx?$/.test(target) && !isOwnerType(file, target));
    expect(cyclesIn(sources, importedBy)).toEqual([]);
  });

  it('the folders of core import each other without cycles, even of types', () => {
    const all = sources.flatMap((file) => importsIn(file, read(file)));
    expect(folderCycles(all, coreFolderOf)).toEqual([]);
    const planted = importsIn('src/core/state/types.ts', "import type { X } from '../lease/types.ts';");
    expect(folderCycles([...all, ...planted], coreFolderOf)).not.toEqual([]);
  });

  it('cores are pure: no clock, timer, randomness, process or node module', () => {
    const wrong: string[] = [];
    for (const file of [...files('src/core'), ...sources.filter(isPureFeatureFile)]) {
      read(file)
        .split('\n')
        .forEach((line, i) => {
          const code = line.replace(/\/\/.*$/, '').replace(/^\s*\*.*$/, '');
          if (
            /Date\.now|new Date\(\)|Math\.random|setTimeout|setInterval|setImmediate|performance\.|process\.|from 'node:/.test(
              code,
            )
          )
            wrong.push(`${file}:${i + 1}`);
        });
    }
    expect(wrong).toEqual([]);
  });

  it('files are kebab-case, about 400 lines at the most, with no default export, enum, namespace or any', () => {
    const wrong: string[] = [];
    for (const file of sources) {
      const text = read(file);
      const name = file.split('/').at(-1) ?? '';
      if (!/^[a-z0-9]+(-[a-z0-9]+)*(\.d)?\.tsx?$/.test(name)) wrong.push(`${file}: name`);
      if (/^(utils|helpers|manager)\b/.test(name)) wrong.push(`${file}: says nothing of what it holds`);
      const lines = text.split('\n').length;
      // The frozen schemas are generated, with a line for each.
      if (lines > 470 && !/released\/v\d+\.ts$/.test(file)) wrong.push(`${file}: ${lines} lines`);
      if (/^export default/m.test(text)) wrong.push(`${file}: default export`);
      if (/^\s*(export )?(const )?enum /m.test(text)) wrong.push(`${file}: enum`);
      if (/^\s*(export )?namespace /m.test(text)) wrong.push(`${file}: namespace`);
      if (/(:|<|as) any\b/.test(codeOf(text))) wrong.push(`${file}: any`);
    }
    expect(wrong).toEqual([]);
  });

  it('the source of every pipe() has an error listener, since pipe() passes no errors on', () => {
    // It is given requests that have their listeners.
    const handledByCaller = ['src/features/network/ingress-proxy/http-proxy.ts'];
    const wrong = sources
      .filter((file) => !handledByCaller.includes(file))
      .flatMap((file) =>
        [...codeOf(read(file)).matchAll(/(\w+)\.pipe\(/g)]
          .filter(([, source]) => !read(file).includes(`${source}.on('error'`))
          .map(([call]) => `${file}: ${call}`),
      );
    expect(wrong).toEqual([]);
  });

  it('tests are skipped only through test/fixtures/prerequisites.ts, and none is focused', () => {
    const exempt = ['test/tidy.test.ts', 'test/fixtures/prerequisites.ts'];
    const wrong = files('test')
      .filter((file) => !exempt.includes(file))
      .flatMap((file) => bypassesIn(file, read(file)).map((found) => `${file}: ${found}`));
    expect(wrong, 'use skipIf(lacks(...)), so that TEST_REQUIRE applies').toEqual([]);
  });

  it.each([
    "it.only('a', run)",
    "describe.skip.each(all)('a', run)",
    "it.todo('a')",
    "it.runIf(isRoot)('a', run)",
    "it.skipIf(!hasPostgres)('a', run)",
    "it.skipIf(lacks('lab') || !hasPostgres)('a', run)",
    "it('a', { skip: !hasPostgres }, run)",
    "it('a', ({ skip }) => skip())",
    "it('a', (context) => context.skip())",
    'if (process.getuid?.() !== 0) return;',
    "if (process.platform !== 'linux') return;",
    "if (!findTool('nft')) return;",
    'if (!process.env.TASKORG_TEST_SOAK) return;',
  ])('refuses %s', (code) => {
    expect(bypassesIn('a.test.ts', code)).toHaveLength(1);
  });
});

describe('feature boundaries', () => {
  const all = sources.flatMap((file) => importsIn(file, read(file)));
  const example = (texts: Record<string, string>): Import[] =>
    Object.entries(texts).flatMap(([file, text]) => importsIn(`src/${file}`, text));

  it('a feature is imported only through its entry files', () => {
    expect(deepImports(all), 'see "Features" in docs/architecture.md').toEqual([]);
  });

  it("each area's README fits a screen, and lists its features", () => {
    const features = new Set(sources.flatMap((file) => /^src\/features\/[^/]+\/[^/]+(?=\/)/.exec(file) ?? []));
    expect(features).toContain('src/features/data/backup');
    for (const feature of features) {
      const readme = read(join(feature, '../README.md'));
      expect(readme).toContain(`| [${basename(feature)}](`);
      expect(readme.split('\n').length).toBeLessThanOrEqual(24);
    }
  });

  it('features import each other without cycles', () => {
    expect(folderCycles(all, featureOf)).toEqual([]);
  });

  it.each([
    ['features/data/a/core.ts', "import { x } from '../b/routes.ts';"],
    ['features/data/a/core.ts', "import type { X } from '../b/core/model.ts';"],
    ['features/cores.ts', "import { x } from './data/b/core/index.ts';"],
    ['cli/verbs.ts', "await import('#features/data/b/cli/ls.ts');"],
    ['index.ts', "export type * from './features/data/b/views.ts';"],
  ])('refuses in %s: %s', (file, text) => {
    expect(deepImports(example({ [file]: text }))).toHaveLength(1);
  });

  it.each([
    ['a > b > a', { 'features/data/b/model.ts': "import type { X } from '../a/model.ts';" }],
    ['a > b > a', { 'features/data/b/cli.ts': "await import('../a/cli.ts');" }],
    [
      'a > b > c > a',
      { 'features/data/b/core.ts': "import '../c/core.ts';", 'features/data/c/cli.ts': "import '../a/model.ts';" },
    ],
    [
      'a > b > cores.ts > a',
      {
        'features/data/b/service.ts': "import '#features/cores.ts';",
        'features/cores.ts': "import './data/a/core.ts';",
      },
    ],
  ])('refuses the cycle %s', (cycle, others) => {
    const imports = example({ 'features/data/a/core.ts': "import '../b/core.ts';", ...others });
    expect(folderCycles(imports, featureOf)).toEqual([cycle]);
  });
});

describe('no decision reads a message', () => {
  const TEXT = String.raw`(?:\b(?:reason|message|error|words|problem|warning|hint)|[a-z](?:Reason|Message))\b`;
  const MATCHES = [
    // Looking for one message in another only avoids repeating it, whatever its wording.
    String.raw`${TEXT}\)*\??\.(?:includes|startsWith|endsWith|match|matchAll|indexOf|search)\((?![\w.]*${TEXT}\))`,
    String.raw`\.(?:test|exec)\(\s*[^;\n]*?${TEXT}(?: \?\? '')?\)`,
    String.raw`\b(?:reason|message) [!=]== [A-Z_]{3,}\b`,
    String.raw`${TEXT} [!=]== ['\x60][^'\x60]* `,
  ].map((source) => new RegExp(source));
  const matchesIn = (text: string): string[] =>
    MATCHES.flatMap((rule) => rule.exec(text.replace(/^\s*(\/\/|\/?\*).*$/gm, ''))?.[0] ?? []);

  /** The texts of earlier releases, and the files that turn the output of an outside program into typed values. */
  const READERS = [
    /^src\/model\/released\//,
    /^src\/adapters\/(docker|level|rclone)\//,
    /^src\/model\/yaml-source\.ts$/, // JSON.parse
    /^src\/features\/compute\/code-runs\/sandbox-check\.ts$/, // bubblewrap
    /^src\/features\/network\/service-network\/service\/firewall\.ts$/, // nft
    /^src\/features\/network\/sites\/core\/closings\.ts$/, // the decisions of 0.8.0
    /^src\/features\/network\/service-network\/core\/configured-transport\.ts$/, // the events of 0.8.0
  ];

  it('in the source', () => {
    const wrong = sources
      .filter((file) => !READERS.some((reader) => reader.test(file)))
      .flatMap((file) => matchesIn(read(file)).map((found) => `${file}: ${found}`));
    expect(wrong, 'decide on a cause (model/cause.ts) or on the code and kind of an error').toEqual([]);
  });

  it.each([
    "held.reason.includes(marker('disk-full'))",
    'state.reason.endsWith(GIVEN_UP)',
    "replica?.error?.startsWith('unhealthy')",
    "String(error).includes(': 404 ')",
    '/exit code (\\d+)$/.exec(reason)',
    "NOT_LOCAL.test(run.lastMessage ?? '')",
    'cause.message === NOT_LISTED',
    "slot.error !== 'no machine needs it'",
  ])('refuses %s', (code) => {
    expect(matchesIn(code)).toHaveLength(1);
  });
});

it('no two test files share the prefix of a lab, because one would remove the hosts of the other', () => {
  const prefixes = files('test').flatMap((file) => [
    ...new Set(read(file).match(/(?<=(?:prefix(?::| =) |PREFIX = |tmpdir\(\), |(?:Cluster|Lab)\()')to[a-z\d]+(?=')/g)),
  ]);
  expect(prefixes.length).toBeGreaterThan(50);
  expect(prefixes.filter((prefix, i) => prefixes.indexOf(prefix) < i)).toEqual([]);
});

it.each([
  // Services may not import adapters.
  ['adapters/process/run-program.ts', /\bexecFile\b|\bexec\b.*'node:child_process'/, ['services/archive/unpack.ts']],
  ['model/shell-words.ts', /'\\\\''|'"'"'/, []],
  ['model/backoff.ts', /^(?!.*retryAfterMs\().*(\[|get\()'retry-after'/im, []],
  ['model/short-list.ts', /` and \$\{[^}]*\} more` : ''/, []],
])('no file repeats the job of src/%s', (home, copy, exempt: string[]) => {
  const copies = sources
    .filter((file) => ![home, ...exempt].includes(relative('src', file)))
    .filter((file) => copy.test(read(file).replace(/^\s*(\/\/|\/?\*).*$/gm, '')));
  expect(copies).toEqual([]);
});

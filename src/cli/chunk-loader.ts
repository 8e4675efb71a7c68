// Runs the built client from its CommonJS chunks (config/tooling/build-client.mjs). A command is short, so loading its code would take most
// of its time. Node's own compile cache saves little of that: it holds no function that is compiled at its first call.
import { CodeCache } from './code-cache.ts';

// `import` would evaluate every lazy export of these modules.
const { readFileSync } = process.getBuiltinModule('node:fs');
const { createRequire } = process.getBuiltinModule('node:module');
const { Script } = process.getBuiltinModule('node:vm');

/** The name of the chunk with `main`, which the build fills in. It has a hash of all the client's code. */
declare const CLIENT_MAIN: string;

const cache = new CodeCache(`${CLIENT_MAIN}-${process.version}-${process.arch}`);
const requirePackage = createRequire(import.meta.url);
const loaded = new Map<string, unknown>();

/** The `require` of the chunks, which have no cycles. */
function load(specifier: string): unknown {
  if (!specifier.startsWith('./')) return process.getBuiltinModule(specifier) ?? requirePackage(specifier);
  if (loaded.has(specifier)) return loaded.get(specifier);
  const name = specifier.slice('./'.length);
  const filename = `${import.meta.dirname}/${name}`;
  const source = readFileSync(filename);
  const script = new Script(`(function(require,module,importMeta){${source}\n})`, {
    filename,
    cachedData: cache.read(name, source),
  });
  cache.add(name, source, script);
  const module = { exports: {} };
  script.runInThisContext()(load, module, import.meta);
  loaded.set(specifier, module.exports);
  return module.exports;
}

export function runClient(): Promise<void> {
  const { main } = load(`./${CLIENT_MAIN}`) as typeof import('./main.ts');
  return main((words) => {
    // `uninstall` removes the cache.
    if (words[0] !== 'uninstall') cache.saveAtExit(words.join('-'));
  });
}

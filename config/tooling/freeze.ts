// Freezes the command line, and the schemas of the current records version, for a release. See "Release" in docs/architecture.md.
import { createHash } from 'node:crypto';
import { appendFileSync, existsSync, writeFileSync } from 'node:fs';
import { VERSION } from '#model/version.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { currentCommandLine } from './command-line.ts';
import { breakingChanges, FROZEN_FILE, frozenText, readFrozen, readUnreleasedChanges } from './frozen-command-line.ts';
import { currentSchemas, frozenSource } from './schema-set.ts';

const DIRECTORY = 'src/model/released';
const file = `v${RECORDS_VERSION}.ts`;

const [last, commands] = [readFrozen(), await currentCommandLine()];
const problems =
  last.release === VERSION
    ? [`release ${VERSION} is frozen already; raise the package's version`]
    : breakingChanges(last.commands, commands, readUnreleasedChanges());
if (problems.length > 0) {
  process.stderr.write(`${problems.join('\n')}\nnothing was frozen\n`);
  process.exit(1);
}
writeFileSync(FROZEN_FILE, frozenText({ release: VERSION, commands }));
process.stdout.write(`wrote ${FROZEN_FILE}\n`);

if (existsSync(`${DIRECTORY}/${file}`)) process.stdout.write(`records version ${RECORDS_VERSION} is frozen already\n`);
else {
  const source = frozenSource(RECORDS_VERSION, currentSchemas());
  writeFileSync(`${DIRECTORY}/${file}`, source);
  appendFileSync(`${DIRECTORY}/SHA256SUMS`, `${createHash('sha256').update(source).digest('hex')}  ${file}\n`);
  process.stdout.write(`wrote ${DIRECTORY}/${file}; add it to RELEASED in ${DIRECTORY}/commands.ts\n`);
}

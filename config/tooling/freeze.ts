// Freezes the schemas of the current records version for a release. See "Release" in docs/architecture.md.
import { createHash } from 'node:crypto';
import { appendFileSync, existsSync, writeFileSync } from 'node:fs';
import { RECORDS_VERSION } from '../../src/model/wire.ts';
import { currentSchemas, frozenSource } from './schema-set.ts';

const DIRECTORY = 'src/model/released';
const file = `v${RECORDS_VERSION}.ts`;

if (existsSync(`${DIRECTORY}/${file}`)) {
  process.stderr.write(
    `records version ${RECORDS_VERSION} is frozen already; raise RECORDS_VERSION to change a schema\n`,
  );
  process.exit(1);
}
const source = frozenSource(RECORDS_VERSION, currentSchemas());
writeFileSync(`${DIRECTORY}/${file}`, source);
appendFileSync(`${DIRECTORY}/SHA256SUMS`, `${createHash('sha256').update(source).digest('hex')}  ${file}\n`);
process.stdout.write(`wrote ${DIRECTORY}/${file}; add it to RELEASED in ${DIRECTORY}/commands.ts\n`);

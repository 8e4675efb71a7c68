export { addReplicationOptions, type ReplicationOptions, replicationDocument } from './cli/options.ts';
export { warnOfReplication } from './cli/warnings.ts';
export { missingForReplication } from './requirements.ts';

export { exportCommands } from './cli/export.ts';
export { restoreCommand } from './cli/restore.ts';

export { instantAt } from './cli/backup/instants.ts';
export { chooseBackups } from './cli/backup/stack.ts';

export { missingForReplication } from './requirements.ts';

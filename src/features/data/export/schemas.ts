export { TaskSchema as ExportedTask } from './manifest.ts';

export { inspectPath } from './inspect.ts';

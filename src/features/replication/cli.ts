export { convertCommand } from './cli/convert.ts';

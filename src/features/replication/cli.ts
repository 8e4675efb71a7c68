export { convertCommand } from './cli/convert.ts';
export { verifyCommand } from './cli/verify.ts';

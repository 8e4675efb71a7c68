export { convertCommand } from './cli/convert.ts';
export { VOLUME_LIST_HOOK } from './cli/volume-list.ts';

export { type CopyDataService, createCopyDataService } from './machine/service.ts';
export { withCopyRoot } from './machine/layout.ts';
export { copyLeftovers } from './machine/service.ts';

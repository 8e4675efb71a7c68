export { type CopyDataService, createCopyDataService } from './machine/service.ts';

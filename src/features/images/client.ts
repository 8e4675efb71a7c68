export type { ImageView } from './routes.ts';
export { describeImage, METHOD_BLOCKS, METHOD_DESCRIBE, wholeImage } from './service/image-exchange.ts';

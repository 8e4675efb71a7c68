export { mountOverlay, unmountBelow } from './overlay.ts';

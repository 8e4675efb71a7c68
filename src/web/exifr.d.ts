// The smallest build of exifr reads only JPEG, and has no types of its own.
declare module 'exifr/dist/mini.esm.mjs' {
  export function thumbnail(jpeg: ArrayBuffer): Promise<Uint8Array<ArrayBuffer> | undefined>;
  export function orientation(jpeg: ArrayBuffer): Promise<number | undefined>;
}

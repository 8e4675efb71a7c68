import { decodeManifest, type Manifest, sealManifest } from '../../../src/features/export/manifest.ts';
import { chunkId } from '../../../src/model/backups.ts';
import { encodeCbor } from '../../../src/model/cbor.ts';
import { chunkIdOf } from '../../../src/model/chunk-id.ts';
import { wallMs } from '../../../src/model/ids.ts';
import { LIMITS } from '../../../src/model/limits.ts';
import { DOCUMENTS } from '../samples.ts';
import { type FuzzTarget, LIMIT_MS } from '../target.ts';

// What the client reads back from a disk that anybody may have had in hands.

const KEY = new Uint8Array(32).fill(1);
const ROOT = chunkIdOf(KEY);
const AT = wallMs(1_700_000_000_000);
const sound: Manifest = {
  clusterId: 'c1',
  dataKeys: [KEY],
  settings: { 'user.colour': 'green' },
  tasks: DOCUMENTS.map((document) => ({
    name: String(document.name),
    document: { ...document },
    image: 'nginx:1',
    desired: 'running',
    data: [{ slot: 0, root: ROOT, at: AT, files: 3, sizeBytes: 100 }],
  })),
  images: [
    {
      name: 'nginx:1',
      id: 'sha256:00',
      whole: ROOT,
      config: Uint8Array.of(1),
      layers: [{ diffId: 'sha256:00', sizeBytes: 1, blocks: [ROOT] }],
    },
  ],
};
const about = { at: AT, tasks: 1, images: 1, sizeBytes: 1, whole: [chunkId(ROOT)] };
const common = { grammar: 'cbor', weight: 2, maxBytes: LIMITS.rpcFrameBytes, limitMs: LIMIT_MS } as const;

export const exportTargets = (): FuzzTarget[] => [
  {
    ...common,
    name: 'export-file',
    seeds: [sealManifest(encodeCbor(sound), about, KEY)],
    decode: (bytes) => {
      decodeManifest(bytes, 'an export');
      return 'accepted';
    },
  },
  {
    ...common,
    name: 'export-manifest',
    seeds: [encodeCbor(sound)],
    decode: (bytes) => {
      decodeManifest(sealManifest(bytes, about, KEY), 'an export').open(KEY);
      return 'accepted';
    },
  },
];

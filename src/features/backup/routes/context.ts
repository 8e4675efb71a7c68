import type { ImageStore } from '../../../ports/images.ts';
import type { ImageApiContext } from '../../images/routes.ts';
import type { BackupContext } from '../service/context.ts';
import type { ForeignChunks } from '../service/import-snapshot.ts';
import type { RemoteData } from '../service/remote-data.ts';

export interface BackupApiContext extends ImageApiContext {
  readonly data: RemoteData & { readonly ctx: BackupContext };
  /** Empty stores for what another cluster's data keys open; gone when they are closed. */
  readonly foreign: {
    chunks(dataKeys: readonly Uint8Array[]): Promise<ForeignChunks>;
    images(dataKeys: readonly Uint8Array[]): Promise<Pick<ImageStore, 'prepare' | 'accept' | 'load' | 'close'>>;
  };
}

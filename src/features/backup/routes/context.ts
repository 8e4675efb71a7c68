import type { ImageStore } from '../../../ports/images.ts';
import type { ImageApiContext } from '../../images/routes.ts';
import type { BackupContext } from '../service/context.ts';
import type { ForeignChunks } from '../service/import-snapshot.ts';
import type { RemoteData } from '../service/remote-data.ts';

export interface BackupApiContext extends ImageApiContext {
  readonly data: RemoteData & { readonly ctx: BackupContext };
  /** Opens empty temporary stores that use another cluster's data keys. Closing one deletes it. */
  readonly foreign: {
    chunks(dataKeys: readonly Uint8Array[]): Promise<ForeignChunks>;
    images(dataKeys: readonly Uint8Array[]): Promise<Pick<ImageStore, 'prepare' | 'accept' | 'load' | 'close'>>;
  };
}

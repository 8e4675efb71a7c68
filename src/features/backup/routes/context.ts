import type { ApiContext } from '../../../services/api/context.ts';
import type { BackupContext } from '../service/context.ts';
import type { RemoteData } from '../service/remote-data.ts';

export interface BackupApiContext extends ApiContext {
  readonly data: RemoteData & { readonly ctx: BackupContext };
}

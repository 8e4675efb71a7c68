import { encode } from '@ipld/dag-cbor';
import { describe, expect, it, onTestFinished } from 'vitest';
import { notListed, throwIfRefused } from '#adapters/libp2p/admission.ts';
import { decodeError, encodeError } from '#adapters/libp2p/framed-stream.ts';
import { packError, unpackError } from '#adapters/worker/messages.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { networkProblemsIn } from '#model/released/error-texts.ts';
import * as frames from '#services/remote/stream-frames.ts';
import { notStored } from '#storage/blobs/replicate.ts';
import { ApiClient } from '#client/api-client.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { createApi } from '#services/api/server.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const systemError = (code: string): Error => Object.assign(new Error('reworded'), { code });

describe('the kind of an error', () => {
  it('comes from its cause unless it is given', () => {
    const overQuota = new TaskOrgError('disk_full', 'reworded', { kind: 'over_quota' });
    expect(new TaskOrgError('refused', 'wrapped', { cause: overQuota }).kind).toBe('over_quota');
    expect(notStored('b', overQuota).kind).toBe('no_holder');
    for (const code of ['ENOSPC', 'EDQUOT', 'EROFS', 'EIO'])
      expect(toTaskOrgError(new Error('wrapped', { cause: systemError(code) })).kind).toBe('disk_error');
    expect(toTaskOrgError(systemError('EACCES')).kind).toBeUndefined();
    expect(toTaskOrgError(new Error('cannot open the file EIO')).kind).toBeUndefined();
  });

  it('survives a worker, an RPC and a stream', () => {
    const error = toTaskOrgError(systemError('EROFS'));
    expect(unpackError(structuredClone(packError(error))).kind).toBe('disk_error');
    expect(decodeError(encodeError(error)).kind).toBe('disk_error');
    expect(frames.errorOfFrame(frames.encodeError(error).subarray(5)).kind).toBe('disk_error');
  });

  it('survives the HTTP API, with the same code and status', async () => {
    const fail = () => Promise.reject(new TaskOrgError('not_found', 'reworded', { kind: 'is_schedule' }));
    const routes = (app: Routes) => void app.get('/fail', route('viewer', 'Fail', {}), fail);
    const app = await createApi((await recordsApi()).ctx, [{ routes }]);
    onTestFinished(() => app.close());
    const client = new ApiClient({ host: await app.listen({ host: '127.0.0.1', port: 0 }) });
    expect((await app.inject('/v1/fail')).statusCode).toBe(404);
    await expect(client.get('/v1/fail')).rejects.toMatchObject({ code: 'not_found', kind: 'is_schedule' });
  });

  it('is dropped if a later version has added it', () => {
    expect(decodeError(encode({ code: 'busy', kind: 'new', message: 'wait' })).kind).toBeUndefined();
  });
});

describe('the texts of released versions', () => {
  it('tell a removed member so, in both directions', () => {
    expect(notListed().message).toBe('not in the allow-list');
    const refusal = (r: string) => () => throwIfRefused({ t: 'refused', c: 'not_admitted', r });
    expect(refusal('not in the allow-list')).toThrow(expect.objectContaining({ kind: 'not_listed' }));
    expect(refusal('proof does not match')).toThrow(expect.objectContaining({ kind: undefined }));
  });

  it('mark problems of the service network', () => {
    expect(networkProblemsIn(['service network: nft is missing', 'the clock is wrong'])).toEqual(['nft is missing']);
  });
});

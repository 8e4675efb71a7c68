import { decode, encode } from '@ipld/dag-cbor';
import { stableText } from '#core/state/stable.ts';
import type { Applied } from '#core/state/types.ts';
import type { Release } from '#test/fixtures/releases.ts';
import { readReleaseFile, writeReleaseFile } from './release-files.ts';

/** A log from its first entry on, with what each entry did in the state machine of a release. */
export type RecordedLog = readonly { readonly bytes: Uint8Array; readonly outcome: string }[];

/** Whether the command was accepted, and the records that it wrote, as JSON. The text of a refusal is not stored, so it may change. */
export const outcomeOf = ({ result, puts }: Applied): string =>
  stableText({ ok: result.ok, records: Object.fromEntries(puts.map(({ key, value }) => [key, value])) });

export const readLogs = (release: Release): RecordedLog[] => decode(readReleaseFile(release, 'logs.cbor'));

export const writeLogs = (release: Release, logs: readonly RecordedLog[]): void =>
  writeReleaseFile(release, 'logs.cbor', encode(logs));

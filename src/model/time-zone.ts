import { type Static, Type } from 'typebox';
import { Closed, Str } from './record-schemas.ts';

/** The largest file of the time zone database has about 4 KiB. */
export const MAX_ZONE_FILE_BYTES = 12 * 1024;

const Content = Type.Optional(Str((MAX_ZONE_FILE_BYTES / 3) * 4));

/** The files in `/etc` that give a machine's time zone, in base64. One that the machine lacks is absent. */
export const TimeZoneFiles = Closed({ localtime: Content, timezone: Content });
export type TimeZoneFiles = Static<typeof TimeZoneFiles>;

export const ZONE_FILES = ['localtime', 'timezone'] as const;

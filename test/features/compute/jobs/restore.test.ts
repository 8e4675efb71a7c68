import { expect, test } from 'vitest';
import { schedules } from '#features/compute/jobs/core.ts';
import { parseJobDocument } from '#features/compute/jobs/document.ts';
import { scheduleRestore } from '#features/compute/jobs/restore.ts';
import { recordsOf } from '#features/restore-hooks.ts';
import { encodeCbor } from '#model/cbor.ts';

const ROOTS = ['a', 'b'].map((letter) => `bafkrei${letter.repeat(52)}`);

test('a schedule with inputs and shared volumes is imported once, after its data, with the new root of its inputs', async () => {
  const parsed = parseJobDocument({ schedule: '@daily', script: 'x.sh', upload: ROOTS[0], volumes: ['s:/s'] }, 'count');
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  const schedule = {
    spec: parsed.spec,
    timetable: parsed.timetable,
    requestId: 'r',
    nextAt: 0,
    lastJob: null,
    note: '',
  };
  const key = `${schedules.prefix}/count`;
  const manifest = {
    dataKeys: [],
    records: [{ key, value: Buffer.from(encodeCbor(schedule)).toString('base64url') }],
    tasks: [{ name: 'shared-count', data: [{}] }],
  };
  const tasks: object[] = [];
  const records: { key: string; value: string }[] = [];
  const client = {
    get: async () => ({ tasks }),
    json: async (_: string, _path: string, record: never) => records.push(record),
  };
  const restore = scheduleRestore(
    client as never,
    { clusterId: 'c1', ...manifest } as never,
    async () => ROOTS[1] as never,
  );
  const start = () => Promise.all(restore.starts?.().map(([, one]) => one()) ?? []);

  expect(restore.ownsRecord(key)).toBe(true);
  await restore.importRecords?.();
  await expect(start()).rejects.toThrow('the data of shared-count is missing');
  expect(records).toEqual([]);
  tasks.push({ name: 'shared-count', data: [{ backup: {} }] });
  await start();
  expect(records).toHaveLength(1);
  expect(recordsOf({ records }, schedules).get('count')?.spec.files?.upload).toBe(ROOTS[1]);
});

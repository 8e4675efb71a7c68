import { readdir, readFile, rename, rm, rmdir, unlink, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { type Static, Type } from 'typebox';
import { Compile } from 'typebox/compile';
import { parseJson } from '#model/json.ts';
import { PortSpec } from '#model/task-spec.ts';

// The record of a process replica. It is written before the command runs, so that a restarted agent finds every replica. It is
// not fsynced: a power cut also ends the replica, so a lost record is still correct.

const Count = Type.Integer({ minimum: 0 });
const ReplicaRecord = Type.Object({
  version: Type.Literal(1),
  /** The replica id, under the name that released agents wrote. */
  copyId: Type.String({ minLength: 1, maxLength: 512 }),
  /** Bytes, 0 = no limit. */
  memoryBytes: Count,
  /** The launcher: leader of the replica's process group and session. */
  pid: Count,
  startTicks: Count,
  /** Of the kernel, since pids mean nothing after a reboot. */
  bootId: Type.String(),
  /** Wall-clock ms. */
  startedAt: Type.Number(),
  ports: Type.Array(Type.Object({ container: Count, host: Count, protocol: PortSpec.properties.protocol })),
  env: Type.Record(Type.String(), Type.String()),
  /** Names left out of `env`. */
  secretEnv: Type.Optional(Type.Array(Type.String())),
  cwd: Type.String(),
  uid: Type.Union([Count, Type.Null()]),
  gid: Type.Union([Count, Type.Null()]),
  cgroupDirs: Type.Array(Type.String()),
  killPaths: Type.Array(Type.String()),
  pins: Type.String(),
});
export type ReplicaRecord = Static<typeof ReplicaRecord>;
const validator = Compile(ReplicaRecord);

const RECORD_FILE = 'record.json';

export async function writeRecord(dir: string, record: ReplicaRecord): Promise<void> {
  const path = join(dir, RECORD_FILE);
  await writeFile(`${path}.tmp`, JSON.stringify(record), { mode: 0o600 });
  await rename(`${path}.tmp`, path);
}

/** Undefined: no record, or one that is not ours to understand. */
export async function readRecord(dir: string): Promise<ReplicaRecord | undefined> {
  return parseRecord(await readFile(join(dir, RECORD_FILE), 'utf8').catch(() => ''));
}

export function storedEnv(
  env: Readonly<Record<string, string>>,
  secret: readonly string[] = [],
): Pick<ReplicaRecord, 'env' | 'secretEnv'> {
  const plain = Object.fromEntries(Object.entries(env).filter(([name]) => !secret.includes(name)));
  return { env: plain, ...(secret.length > 0 && { secretEnv: [...secret] }) };
}

/** Secret variables are read back from the running launcher, where the kernel permits it. */
export async function fullEnv({ env, secretEnv, pid }: ReplicaRecord): Promise<Record<string, string>> {
  if (secretEnv === undefined) return env;
  const lines = (await readFile(`/proc/${pid}/environ`, 'utf8').catch(() => '')).split('\0');
  const secret = lines.map((line) => line.split(/=(.*)/s)).filter(([name = '']) => secretEnv.includes(name));
  return { ...env, ...Object.fromEntries(secret) };
}

export function parseRecord(text: string): ReplicaRecord | undefined {
  const value = parseJson(text);
  return validator.Check(value) ? value : undefined;
}

/** The directory holds only files, which takes half as many calls as `rm` makes. */
export async function removeReplicaDirectory(dir: string): Promise<void> {
  try {
    await Promise.all((await readdir(dir)).map((name) => unlink(join(dir, name))));
    await rmdir(dir);
  } catch {
    // A rotation of its logs or an agent that is ending can add a file meanwhile.
    await rm(dir, { recursive: true, force: true, maxRetries: 5 });
  }
}

export async function recordDirectories(replicasDir: string): Promise<string[]> {
  const entries = await readdir(replicasDir, { withFileTypes: true }).catch(() => []);
  return entries.filter((e) => e.isDirectory()).map((e) => join(replicasDir, e.name));
}

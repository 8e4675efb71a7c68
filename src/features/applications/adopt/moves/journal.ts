import { mkdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { type Static, Type } from 'typebox';
import { readOptionalText, syncDirectory, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { lockDataDir } from '#adapters/process/process-file.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { checker } from '#model/record-schemas.ts';
import { EjectMove } from '../eject/schemas.ts';
import { ContainerId, DockerContainer } from '../schemas.ts';
import { movesDir } from './directory.ts';

// What a command has done to this machine, so that the peer can finish or undo it. Only the peer's user can write here, so no
// API client can make the peer touch a container or a path.

const AdoptMove = Type.Object({
  kind: Type.Literal('adopt'),
  attempt: Type.String(),
  /** The cluster has not started the stack in `stopping`, may have started it in `asked`, and has started it in `started`. */
  step: Type.Enum(['stopping', 'asked', 'started']),
  /** The containers are listed in start order. */
  containers: Type.Array(DockerContainer),
  /** The slots that start with the files which these containers have outside their mounts. */
  heirs: Type.Optional(Type.Array(Type.Object({ container: ContainerId, task: Type.String(), slot: Type.Integer() }))),
  /** The tasks that must come up. A task that was unhealthy under Docker only has to run. */
  tasks: Type.Array(Type.Object({ name: Type.String(), mustBeHealthy: Type.Boolean() })),
  timeoutMs: Type.Number(),
  /** The stack holds this shared folder. `containers` only use it, and run again once it is a live folder. */
  sharedFolder: Type.Optional(Type.Object({ directory: Type.String(), copiedAt: Type.Number() })),
});
export type AdoptMove = Static<typeof AdoptMove>;

const Move = Type.Union([AdoptMove, EjectMove]);
export type Move = Static<typeof Move>;
const checkFile = checker(Type.Object({ version: Type.Literal(1), move: Move }));

const pathOf = (dataDir: string, stack: string): string => join(movesDir(dataDir), `${stack}.json`);

export async function readMove(dataDir: string, stack: string): Promise<Move | undefined> {
  const text = await readOptionalText(pathOf(dataDir, stack));
  if (text === undefined) return undefined;
  const checked = checkFile(parseJson(text));
  if (checked.ok) return checked.value.move;
  throw new TaskOrgError('invalid_input', `${pathOf(dataDir, stack)} cannot be read`, {
    hint: `check whether Docker or the cluster runs ${stack}, start it if neither does, and delete that file`,
  });
}

/** Only the holder of the lock may write the journal, or the peer while it serves that holder's request. */
export async function writeMove(dataDir: string, stack: string, move: Move): Promise<void> {
  await writeWhole(pathOf(dataDir, stack), Buffer.from(JSON.stringify({ version: 1, move })));
}

/** The locked journal of one stack's move on this machine. The lock is released when the process ends. */
export class Journal {
  readonly stack: string;
  readonly release: () => void;
  readonly #dataDir: string;

  private constructor(dataDir: string, stack: string) {
    this.stack = stack;
    this.#dataDir = dataDir;
    this.release = lockDataDir(dataDir, join(movesDir(dataDir), `${stack}.lock`));
  }

  /** Returns undefined while another process holds the lock. */
  static async lock(dataDir: string, stack: string): Promise<Journal | undefined> {
    if ((await mkdir(movesDir(dataDir), { recursive: true, mode: 0o700 })) !== undefined) await syncDirectory(dataDir);
    try {
      return new Journal(dataDir, stack);
    } catch (error) {
      if (!hasCode(error, 'data_dir_locked')) throw error;
      return undefined;
    }
  }

  read(): Promise<Move | undefined> {
    return readMove(this.#dataDir, this.stack);
  }

  /** Writes durably. Record each step before carrying it out. */
  write(move: Move): Promise<void> {
    return writeMove(this.#dataDir, this.stack, move);
  }

  async clear(): Promise<void> {
    // An interrupted write leaves its temporary file.
    for (const suffix of ['.tmp', '']) await rm(pathOf(this.#dataDir, this.stack) + suffix, { force: true });
    await syncDirectory(movesDir(this.#dataDir));
  }
}

import { appendFileSync } from 'node:fs';
import { registerHooks } from 'node:module';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';

// For `node --import`. Appends the commands that the process applies to the file CAPTURED_COMMANDS, as lines of "STATE BASE64".

const COMMANDS_PER_STATE = 400;
const SIGNATURE = /^export function apply\(state: ClusterState, index: LogIndex, command: Command\): Applied \{$/m;

const states = new WeakMap<object, { readonly id: string; count: number }>();

function captureCommand(state: object, command: Command): void {
  const known = states.getOrInsertComputed(state, () => ({ id: crypto.randomUUID(), count: 0 }));
  if (++known.count > COMMANDS_PER_STATE) return;
  const line = `${known.id} ${encodeCommand(command).toBase64()}\n`;
  appendFileSync(process.env.CAPTURED_COMMANDS ?? '', line);
}

Object.assign(globalThis, { captureCommand });
registerHooks({
  load(url, context, next) {
    const loaded = next(url, context);
    if (!url.endsWith('/src/core/state/state.ts')) return loaded;
    const source = Buffer.from(loaded.source as Uint8Array).toString();
    if (!SIGNATURE.test(source)) throw new Error(`${url} has no function that matches ${SIGNATURE}`);
    return { ...loaded, source: source.replace(SIGNATURE, '$& captureCommand(state, command);') };
  },
});

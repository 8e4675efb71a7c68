import { Type } from 'typebox';
import { Closed, Str } from '#model/record-schemas.ts';
import { defineRecord } from './descriptors.ts';

export const RENAME_VERSION = 15;

/**
 * By a stack's former name, which cannot be deployed while this record exists. `volumes` has their present names by their former
 * ones, for the machines that keep a folder of the stack.
 */
export const renamedStacks = defineRecord({
  prefix: 'stack-renamed',
  schema: Closed({ to: Str(63), volumes: Type.Record(Type.String(), Str(63)) }),
});

/** The tasks of a stack begin with its name. Any other task keeps its own. */
export const renamedTask = (from: string, to: string, task: string): string =>
  task.startsWith(`${from}-`) ? to + task.slice(from.length) : task;

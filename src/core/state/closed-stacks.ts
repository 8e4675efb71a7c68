import { Type } from 'typebox';
import type { TaskSpec } from '../../model/task-spec.ts';
import { defineRecord } from './descriptors.ts';
import type { ClusterState } from './types.ts';

/** By stack, while an update may still take its data back: its published ports, domains and live folders admit no client. */
export const closedStacks = defineRecord({ prefix: 'stack-closed', schema: Type.Literal(true), since: 11 });

export const isClosedToClients = (state: ClusterState, { stack }: Pick<TaskSpec, 'stack'>): boolean =>
  stack !== undefined && closedStacks.get(state, stack) !== undefined;

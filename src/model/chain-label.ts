/** Marks a task that runs a handler of the chain that it names. */
export const CHAIN_LABEL = 'task-org.chain';

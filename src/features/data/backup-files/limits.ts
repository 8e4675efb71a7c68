/** The most paths in one restore. Each is merged by itself while the tasks are stopped. */
export const MAX_SELECTED = 100;

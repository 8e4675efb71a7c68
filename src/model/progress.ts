/** Receives the present step of long work, as text for a person. */
export type OnProgress = (text: string) => void;

/** Receives how much of a transfer is done. */
export type OnBytes = (doneBytes: number, totalBytes: number) => void;

export interface DataRisk {
  /** For a table's cell. */
  readonly label: string;
  readonly problem: string;
  /** A command that mends or explains it. */
  readonly next: string;
  /** It needs attention, but no write is in danger. */
  readonly isSafe: boolean;
  /** Set if nothing is wrong but that this many copies are missing, of its volumes or of its backup. */
  readonly missingCopies?: number;
  /** The machines on which missing copies of its volumes are being made. */
  readonly catchingUp?: readonly string[];
}

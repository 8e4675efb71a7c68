/** A rule did not hold: what a seed is searched for. */
export class InvariantViolation extends Error {
  readonly rule: string;
  constructor(rule: string, message: string) {
    super(`${rule}: ${message}`);
    this.name = 'InvariantBroken';
    this.rule = rule;
  }
}

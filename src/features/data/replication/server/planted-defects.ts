// Defects with which the campaigns show that they can fail. Released builds do not contain them.

declare const TEST_BUILD: boolean | undefined;
const DEFECT = typeof TEST_BUILD !== 'undefined' && TEST_BUILD ? process.env.TASKORG_TEST_VOLUME_DEFECT : undefined;

export const ACKNOWLEDGES_EARLY = DEFECT === 'early-ack';
export const SKIPS_CHECKS = DEFECT === 'no-checks';
export const FORGETS_WRITES = DEFECT === 'forgets-writes';

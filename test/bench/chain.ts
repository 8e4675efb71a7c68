import type { BenchReport } from './report.ts';
import type { BenchContext } from './rig.ts';

export const benchChain = (_context: BenchContext): Promise<BenchReport> => Promise.reject(new Error('chain'));

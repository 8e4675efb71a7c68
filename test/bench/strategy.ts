import type { BenchReport } from './report.ts';
import type { BenchContext } from './rig.ts';

export const benchStrategy = (_context: BenchContext): Promise<BenchReport> => Promise.reject(new Error('strategy'));

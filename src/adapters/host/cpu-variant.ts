import { machine } from 'node:os';
import { readText } from './sysfs.ts';

/** What each level of x86-64 adds, from v2 on (System V psABI, "Micro-Architecture Levels"), in the names of /proc/cpuinfo. */
const X86_LEVELS = [
  ['cx16', 'lahf_lm', 'popcnt', 'pni', 'sse4_1', 'sse4_2', 'ssse3'],
  ['avx', 'avx2', 'bmi1', 'bmi2', 'f16c', 'fma', 'abm', 'movbe', 'xsave'],
  ['avx512f', 'avx512bw', 'avx512cd', 'avx512dq', 'avx512vl'],
];

/** The highest image variant that the processor runs, such as `v3`. Known for x86-64 and 32-bit ARM on Linux. */
export function cpuVariant(name = machine(), cpuInfo = readText('/proc/cpuinfo') ?? ''): string | undefined {
  if (name !== 'x86_64') return /^arm(v\d)/.exec(name)?.[1];
  const flags = /^flags\s*:(.*)$/m.exec(cpuInfo)?.[1]?.split(' ');
  if (flags === undefined) return undefined;
  const lacking = X86_LEVELS.findIndex((level) => !level.every((flag) => flags.includes(flag)));
  return `v${(lacking < 0 ? X86_LEVELS.length : lacking) + 1}`;
}

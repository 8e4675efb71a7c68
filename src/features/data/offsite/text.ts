import type { OffsiteCoverageView, SiteLossView } from '#model/offsite-views.ts';

// Wording that the command line and the page share. `ago` formats a time.

export function describeOffsiteCoverage({ state, dataAt }: OffsiteCoverageView, ago: (at: number) => string): string {
  if (dataAt === null) return state;
  return state === 'ok' ? ago(dataAt) : `${ago(dataAt)} (${state})`;
}

export function whatComesBack({ state, hasData }: SiteLossView): string {
  if (state === 'none') return 'nothing';
  if (state === 'damaged' || state === 'not-found') return 'uncertain';
  if (state === 'incomplete') return 'in part';
  return hasData ? 'definition and data' : 'definition';
}

export function whatIsLost({ state, hasData, reason }: SiteLossView): string {
  const loss = {
    none: 'everything',
    'not-found': 'up to everything',
    damaged: 'up to everything',
    incomplete: 'what is not in the snapshot',
    stale: hasData ? 'later writes' : 'later changes',
    ok: hasData ? 'later writes' : 'later changes',
  }[state];
  return reason === '' ? loss : `${loss}: ${reason}`;
}

import { allowAdvice, missingGrants } from '../../model/host-access.ts';
import type { Filter, Machine, Prepared } from './filters.ts';

const notAllowed = (r: Prepared, { candidate }: Machine): string[] =>
  missingGrants(r.grants, candidate.hostAccess?.allow);
const sources = ({ spec }: Prepared): string[] => spec.binds?.map(({ source }) => source) ?? [];
const absentPath = (r: Prepared, { candidate }: Machine): string | undefined =>
  sources(r).find((path) => !candidate.hostAccess?.paths.includes(path));

export const HOST_FILTERS: readonly Filter[] = [
  {
    name: 'host pin',
    passes: (r, { candidate }) => r.request.pin?.nodes.includes(candidate.id) ?? true,
    reason: (r) => `lacks its data, which is in ${r.request.pin?.data}`,
    summary: (r, one) => `${one ? 'lacks' : 'lack'} its data, which is in ${r.request.pin?.data}`,
  },
  {
    name: 'allow-list',
    passes: (r, m) => r.grants.length === 0 || notAllowed(r, m).length === 0,
    reason: (r, m) =>
      `does not allow it; ${allowAdvice([...(m.candidate.hostAccess?.allow ?? []), ...notAllowed(r, m)])}`,
    summary: (r, one) => `${one ? 'does' : 'do'} not allow ${r.grants.join(', ')}`,
  },
  {
    name: 'host path',
    passes: (r, m) => r.spec.binds === undefined || absentPath(r, m) === undefined,
    reason: (r, m) => `has no ${absentPath(r, m)}; create it there`,
    summary: (r, one) => `${one ? 'lacks' : 'lack'} a path (${sources(r).join(', ')} wanted)`,
  },
];

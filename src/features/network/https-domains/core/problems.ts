import type { ClusterState } from '#core/state/types.ts';
import { formatTime } from '#model/dates.ts';
import type { CertificateProblem } from '#model/task-domains.ts';
import { isActive, routesOf } from '../model.ts';
import { rotationWarning } from './certificate-rotation.ts';
import { type Certificate, certificateFor, type Failure, failureOf } from './certificates.ts';

/** Time for a person to obtain a replacement. */
const OWN_NOTICE_MS = 21 * 86_400_000;

/** Renewal is due with a third of the lifetime left, and overdue with a quarter. */
function isExpiring({ source, notBefore, notAfter }: Certificate, isFailing: boolean, now: number): boolean {
  const lifetimeMs = notAfter - notBefore;
  const noticeMs = source === 'own' ? Math.min(OWN_NOTICE_MS, lifetimeMs / 3) : lifetimeMs / (isFailing ? 3 : 4);
  return notAfter - now <= noticeMs;
}

/** Undefined while the expiry needs nobody's attention. */
export function expiryWarning(
  certificate: Certificate | undefined,
  failure: Failure | undefined,
  now: number,
): string | undefined {
  if (certificate === undefined || !isExpiring(certificate, failure !== undefined, now)) return undefined;
  const { source, notAfter } = certificate;
  const time = formatTime(notAfter, { unit: 'minute' });
  const why = source === 'own' ? 'own certificates are not renewed, so replace it' : 'it has not been renewed';
  return `its certificate ${notAfter <= now ? 'expired' : 'expires'} at ${time}; ${why}`;
}

/** The names of the domains whose tasks are meant to run. */
export const namesInUse = (state: ClusterState): string[] => [
  ...new Set(routesOf(state).flatMap((route) => (isActive(route) ? route.name : []))),
];

export const certificateProblems = (state: ClusterState, now: number): CertificateProblem[] =>
  namesInUse(state).flatMap((name): CertificateProblem[] => {
    const failure = failureOf(state, name);
    const certificate = certificateFor(state, name, now);
    const warning = expiryWarning(certificate, failure, now);
    if (warning) return [{ name, kind: 'expiring', message: failure ? `${warning}: ${failure.message}` : warning }];
    const effect = rotationWarning(certificate) ?? 'no certificate was issued';
    return failure ? [{ name, kind: 'failed', message: `${effect}: ${failure.message}` }] : [];
  });

import type { Role } from '#features/cluster/api-access/model.ts';
import { Store } from './store.ts';

export type { Role };

const KEY = 'task-org.session';
export const ROLES: readonly Role[] = ['viewer', 'submitter', 'operator', 'admin'];

type Identity = { name: string; role: Role; expiresAt?: number | null; isUser?: boolean };

/** Undefined until the peer has answered, null when signed out. */
export const identity = new Store<Identity | null | undefined>(undefined);
/** Why the sign-in form is shown. */
export const signInProblem = new Store<Error | undefined>(undefined);

/** Only decides what to show. The peer checks every request. */
export const can = (role: Role): boolean => ROLES.indexOf(identity.value?.role ?? 'viewer') >= ROLES.indexOf(role);

export const sessionToken = (): string | null => localStorage.getItem(KEY);
export const saveSession = (token: string): void => localStorage.setItem(KEY, token);

// Drafts may hold passwords, so they end with the session, also if that was ended in another tab.
identity.listeners.add(() => sessionToken() === null && sessionStorage.clear());

export function forgetSession(): void {
  localStorage.removeItem(KEY);
  identity.set(null);
}

/** Forgets a session that the peer has refused. The peer does not tell a stranger why, so the page says what it knows. */
export function loseSession(): void {
  const { expiresAt, isUser } = identity.value ?? {};
  const change = isUser
    ? 'your password, second factor or role was changed, or your user was removed'
    : 'its token was revoked';
  let reason = `this device was signed out from elsewhere, or ${change}`;
  if (!identity.value) reason = 'your session has expired or was ended from elsewhere';
  else if (expiresAt && expiresAt <= Date.now()) reason = 'your session has expired';
  signInProblem.set(new Error(`Sign in again: ${reason}.`));
  forgetSession();
}

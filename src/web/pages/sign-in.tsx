import { useEffect, useState } from 'preact/hooks';
import { Check, Field, Form, passwordOf, textOf } from '../components/forms.tsx';
import { Card, ErrorNotice } from '../components/layout.tsx';
import { ApiError, call, sleep } from '../state/api.ts';
import { forgetSession, identity, type Role, saveSession, sessionToken, signInProblem } from '../state/session.ts';
import { useStore } from '../state/store.ts';

async function signIn(
  credential: { code: string } | { token: string } | { user: string; stay: boolean; otp?: string },
): Promise<void> {
  signInProblem.set(undefined);
  const { token, ...user } = await call<{ token: string; name: string; role: Role }>('POST', '/v1/session', credential);
  saveSession(token);
  identity.set(user);
}

export async function signOut(): Promise<void> {
  signInProblem.set(undefined);
  // The peer breaks off the streams of a revoked session, so the views close them first, in the render that this causes.
  identity.set(undefined);
  await sleep(0);
  await call('DELETE', '/v1/session', undefined, AbortSignal.timeout(8000)).catch((error: Error) =>
    signInProblem.set(new Error(`Signed out here, but the session could not be revoked.\n${error.message}`)),
  );
  forgetSession();
}

/** Uses a link's code (`#code=`), a session from another peer's page (`#session=`), or the stored session. */
export async function resumeSession(): Promise<void> {
  const fragment = new URLSearchParams(location.hash.startsWith('#/') ? '' : location.hash.slice(1));
  const [code, session] = [fragment.get('code'), fragment.get('session')];
  if (code || session) location.replace(`#/${fragment.get('next') ?? ''}`);
  const report = (error: Error): void => signInProblem.set(signInProblem.value ?? error);
  signInProblem.set(undefined);
  if (session) saveSession(session);
  if (code) await signIn({ code }).catch(report);
  if (identity.value && !session) return;
  identity.set((sessionToken() && (await call<typeof identity.value>('GET', '/v1/session').catch(report))) || null);
}

export function SignIn() {
  const [usesPassword, setUsesPassword] = useState<boolean>();
  useEffect(() => {
    call<{ password: boolean }>('GET', '/v1/session/methods', undefined, AbortSignal.timeout(5000)).then(
      ({ password }) => setUsesPassword(password),
      () => setUsesPassword(false),
    );
  }, []);
  const [needsCode, setNeedsCode] = useState(false);
  async function withPassword(form: FormData): Promise<void> {
    const otp = textOf(form, 'otp');
    try {
      await signIn({
        user: textOf(form, 'username'),
        stay: form.has('stay'),
        ...passwordOf(form),
        ...(otp && { otp }),
      });
    } catch (error) {
      if (needsCode || !(error instanceof ApiError) || error.view.details[0]?.path !== 'otp') throw error;
      setNeedsCode(true);
    }
  }
  useEffect(() => document.querySelector<HTMLElement>('[name=otp]')?.focus(), [needsCode]);
  const toggle = (
    <button type="button" onClick={() => setUsesPassword(!usesPassword)}>
      Use a {usesPassword ? 'token' : 'password'}
    </button>
  );
  return (
    <main class="sign-in">
      <h1>task-org</h1>
      <Card title="Sign in">
        <ErrorNotice error={useStore(signInProblem)} />
        {usesPassword && (
          <Form label="Sign in" onSubmit={withPassword} buttons={toggle}>
            <Field label="User name" name="username" autocomplete="username" required />
            <Field label="Password" name="password" type="password" autocomplete="current-password" required />
            {needsCode && (
              <Field
                label="Code"
                name="otp"
                autocomplete="one-time-code"
                hint="From your authenticator app, or a recovery code."
              />
            )}
            <Check name="stay" label="Stay signed in for 30 days" />
          </Form>
        )}
        {usesPassword === false && (
          <Form label="Sign in" onSubmit={(form) => signIn({ token: textOf(form, 'token') })} buttons={toggle}>
            <p>
              Run <code>task-org ui</code> for a sign-in link, or enter a token.
            </p>
            <Field label="API token" name="token" type="password" required />
          </Form>
        )}
      </Card>
    </main>
  );
}

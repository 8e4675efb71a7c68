import type { ComponentChildren } from 'preact';
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { shellWords } from '#model/shell-words.ts';
import { can, type Role } from '../state/session.ts';
import { Store } from '../state/store.ts';
import { type Children, ErrorNotice, Icon } from './layout.tsx';

export const toast = new Store<{ text: string; isError?: boolean; stays?: boolean } | undefined>(undefined);
export const textOf = (data: FormData, name: string): string => String(data.get(name) ?? '').trim();

/** Throws on a page that came without TLS, as through somebody's own reverse proxy. Loopback counts as secure. */
export function passwordOf(data: FormData): { password: string } {
  if (!isSecureContext) throw new Error('A password is sent only over HTTPS. Open this page with https://.');
  if (data.has('repeated') && data.get('repeated') !== data.get('password'))
    throw new Error('The two new passwords differ. Enter the same one twice.');
  return { password: String(data.get('password')) };
}

export const linesOf = (data: FormData, name: string): string[] =>
  textOf(data, name)
    .split(/\s*\n\s*/)
    .filter(Boolean);

export const envOf = (data: FormData): Record<string, string> =>
  Object.fromEntries(
    linesOf(data, 'env').map((line) => {
      const at = line.indexOf('=');
      if (at < 1) throw new Error(`Environment: expected NAME=value, not "${line}"`);
      return [line.slice(0, at), line.slice(at + 1)];
    }),
  );

export function wordsOf(command: string): string[] {
  const result = shellWords(command);
  if (!result.ok) throw new Error(`Command: ${result.error}`);
  return result.words;
}

interface FieldProps {
  label: string;
  name: string;
  hint?: string;
  initial?: string;
  required?: boolean;
  type?: 'text' | 'number' | 'password' | 'file';
  rows?: number;
  options?: readonly string[];
  multiple?: boolean;
  autocomplete?: 'username' | 'current-password' | 'new-password' | 'one-time-code';
}

export function Field(props: FieldProps) {
  const { label, name, hint, initial = '', required = false, type = 'text', rows, options, multiple } = props;
  const id = useId();
  const common = { id, name, required, spellcheck: false, 'aria-describedby': hint && `${id}-hint` };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {options && (
        <select {...common}>
          {options.map((one) => (
            <option key={one}>{one}</option>
          ))}
        </select>
      )}
      {rows && <textarea {...common} rows={rows} defaultValue={initial} />}
      {!options && !rows && (
        <input
          {...common}
          type={type as 'text'}
          multiple={multiple}
          defaultValue={initial}
          autocomplete={props.autocomplete ?? 'off'}
          autocapitalize="off"
        />
      )}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

export const Check = ({ name, label, initial }: { name: string; label: string; initial?: boolean | undefined }) => (
  <label>
    <input type="checkbox" name={name} defaultChecked={initial} /> {label}
  </label>
);

type Control = { label: string; value: string; onChange: (value: string) => void };

export const Search = ({ label, value, onChange }: Control) => (
  <input
    type="search"
    aria-label={label}
    placeholder={label}
    value={value}
    onInput={(event) => onChange(event.currentTarget.value)}
  />
);

export const Choice = ({ label, value, onChange, options }: Control & { options: readonly string[] }) => (
  <label class="choice">
    {label}{' '}
    <select value={value} onChange={(event) => onChange(event.currentTarget.value)}>
      {options.map((one) => (
        <option key={one}>{one}</option>
      ))}
    </select>
  </label>
);

type Submit = (data: FormData) => Promise<unknown>;

/** Keeps its input and shows the error when `onSubmit` fails. */
export function Form({
  label,
  onSubmit,
  buttons,
  destructive,
  children,
}: Children & { label: string; onSubmit: Submit; buttons?: ComponentChildren; destructive?: boolean }) {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<Error>();
  const actions = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => void (error && actions.current?.scrollIntoView({ block: 'nearest' })), [error]);
  const submit = (event: SubmitEvent): void => {
    event.preventDefault();
    if (isBusy) return;
    setBusy(true);
    setError(undefined);
    void onSubmit(new FormData(event.currentTarget as HTMLFormElement, event.submitter))
      .catch(setError)
      .finally(() => setBusy(false));
  };
  return (
    <form onSubmit={submit}>
      {children}
      <ErrorNotice error={error} />
      <div class="actions" ref={actions}>
        {buttons}
        <button type="submit" class={destructive ? 'primary destructive' : 'primary'} aria-busy={isBusy}>
          {label}
        </button>
      </div>
    </form>
  );
}

function Dialog({ title, onClose, children }: Children & { title: string; onClose: () => void }) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    const close = (): void => dialog?.close();
    dialog?.showModal();
    // The browser's Back button can lead to another view of the same component, which the dialog is not about.
    addEventListener('hashchange', close);
    return () => [removeEventListener('hashchange', close), close()];
  }, []);
  return (
    <dialog ref={ref} aria-label={title} onClose={onClose}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

interface ActionResult {
  readonly warnings?: readonly string[];
  /** Awaited after the dialog has closed. Its text, if any, is shown instead of `done`. */
  outcome?(): Promise<string | undefined>;
}

interface ActionProps extends Children {
  label: string;
  done: string;
  run: Submit;
  needs?: Role;
  /** It removes something, and is shown in red. */
  destructive?: boolean;
  /** The button shows this outline instead of its label. */
  icon?: string | undefined;
}

/** A button that changes the cluster, hidden from roles that may not. With children, it asks first in a dialog. */
export function Action({ label, done, run, needs = 'operator', destructive = false, icon, children }: ActionProps) {
  const [isOpen, setOpen] = useState(false);
  const [isBusy, setBusy] = useState(false);
  if (!can(needs)) return null;
  const close = (): void => setOpen(false);
  const perform = async (data: FormData): Promise<void> => {
    setBusy(true);
    try {
      const { warnings = [], outcome } = ((await run(data)) ?? {}) as ActionResult;
      close();
      const text = (await outcome?.()) ?? done;
      toast.set({ text: [text, ...warnings].join('\n'), isError: warnings.length > 0 });
    } catch (error) {
      if (document.querySelector('dialog[open]')) throw error;
      toast.set({ text: (error as Error).message, isError: true });
    } finally {
      setBusy(false);
    }
  };
  return (
    <>
      <button
        type="button"
        class={`${destructive ? 'destructive bad' : ''} ${icon ? 'icon' : ''}`}
        {...(icon && { 'aria-label': label, title: label })}
        aria-busy={isBusy}
        onClick={() => isBusy || (children ? setOpen(true) : perform(new FormData()))}
      >
        {icon ? <Icon outline={icon} /> : label}
      </button>
      {isOpen && (
        <Dialog title={label} onClose={close}>
          <Form
            label={label}
            onSubmit={perform}
            destructive={destructive}
            buttons={
              <button type="button" onClick={close}>
                Close
              </button>
            }
          >
            {children}
          </Form>
        </Dialog>
      )}
    </>
  );
}

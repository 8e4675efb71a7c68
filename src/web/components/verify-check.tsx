import { call, v1 } from '../state/api.ts';
import { Check } from './forms.tsx';

/** `isOptional`: the dialog restores data only on request, and shows no plan. */
export const VerifyCheck = ({ isOptional = false }: { isOptional?: boolean }) => (
  <Check
    name="verify"
    label={
      isOptional
        ? 'If the data is restored, first read all present files to find damage; above 1 GiB they are otherwise trusted (--verify)'
        : 'First read all present files, and replace any that a disk has damaged (--verify)'
    }
  />
);

/** The next restore replaces the files that this finds to differ from their backup. */
export async function verifyIfChecked(form: FormData, sets: readonly { readonly set: string }[]): Promise<void> {
  for (const { set } of form.has('verify') ? sets : []) await call('POST', v1`/volumes/${set}/compare`);
}

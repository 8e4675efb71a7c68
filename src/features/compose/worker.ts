import { stackFromText } from './document.ts';
import type { ComposeText } from './schemas.ts';

type Given = Required<Parameters<typeof stackFromText>>;

export const composeReaders = {
  stack: (text: ComposeText, lookups: { deployedIn: Given[1]; networkOf: Given[2]; choicesOf: Given[3] }) =>
    stackFromText(text, lookups.deployedIn, lookups.networkOf, lookups.choicesOf),
};

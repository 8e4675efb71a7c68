import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';
import { yaml } from '@codemirror/lang-yaml';
import { syntaxHighlighting } from '@codemirror/language';
import { lintGutter, setDiagnostics } from '@codemirror/lint';
import { unifiedMergeView } from '@codemirror/merge';
import { openSearchPanel, search, searchKeymap } from '@codemirror/search';
import { EditorState, type Extension } from '@codemirror/state';
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view';
import { classHighlighter } from '@lezer/highlight';
import { useLayoutEffect, useRef } from 'preact/hooks';
import type { FieldIssue } from '#model/errors.ts';
import { LineEnds } from '../line-ends.ts';
import '../styles/editor.css';

const common = (label: string, isYaml: boolean): Extension => [
  EditorView.cspNonce.of(document.querySelector<HTMLElement>('meta[name=style-nonce]')?.nonce ?? ''),
  EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' }),
  lineNumbers(),
  highlightSpecialChars(),
  isYaml ? [yaml(), syntaxHighlighting(classHighlighter)] : [],
];

/** Left to itself, Chromium would carry the selection's colour over as an inline style, which the page's policy forbids. */
const typeOverSelection = EditorView.domEventHandlers({
  beforeinput({ inputType, data, cancelable }, view) {
    if (inputType !== 'insertText' || data === null || !cancelable || view.state.selection.main.empty) return false;
    view.dispatch(view.state.replaceSelection(data), { userEvent: 'input.type', scrollIntoView: true });
    return true;
  },
});

interface Props {
  label: string;
  isYaml?: boolean;
  /** A text that did not come from `onChange` starts a new undo history. */
  text: string;
  onChange: (text: string) => void;
  /** While undefined, the earlier marks stay. */
  problems?: readonly FieldIssue[] | undefined;
}

/** Tab is not bound, so that it moves the focus. */
export function CodeEditor(props: Props) {
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(undefined);
  const shown = useRef<string>(undefined);
  const latest = useRef(props);
  latest.current = props;
  useLayoutEffect(() => () => view.current?.destroy(), []);
  useLayoutEffect(() => {
    const { label, isYaml = true, text } = props;
    if (text === shown.current || !parent.current) return;
    shown.current = text;
    const ends = new LineEnds(text);
    const extensions = [
      common(label, isYaml),
      history(),
      typeOverSelection,
      search({ top: true }),
      lintGutter(),
      keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
      EditorView.clipboardInputFilter.of((pasted) => ends.learnFrom(pasted)),
      EditorView.updateListener.of(({ docChanged, changes, startState }) => {
        if (!docChanged) return;
        shown.current = ends.apply(changes, startState.doc);
        latest.current.onChange(shown.current);
      }),
    ];
    view.current?.destroy();
    view.current = new EditorView({ parent: parent.current, doc: text, extensions });
  });
  useLayoutEffect(() => {
    if (!props.problems || !view.current) return;
    const { state } = view.current;
    const marks = props.problems.flatMap(({ line, column, message }) => {
      if (!line) return [];
      const { from, to, text } = state.doc.line(Math.min(line, state.doc.lines));
      const start = column && column <= text.length ? column - 1 : Math.max(0, text.search(/\S/));
      return { from: from + start, to, severity: 'error' as const, message };
    });
    view.current.dispatch(setDiagnostics(state, marks));
  }, [JSON.stringify(props.problems)]);
  return (
    <div class="code editable">
      <div ref={parent} />
      <button type="button" onClick={() => view.current && openSearchPanel(view.current)}>
        Search
      </button>
    </div>
  );
}

/** Without `before`, it only shows the text. */
export function TextDiff(props: { label: string; isYaml: boolean; before?: string | undefined; after: string }) {
  const { label, isYaml, before, after } = props;
  const parent = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (!parent.current) return;
    const merge = unifiedMergeView({
      original: before ?? '',
      mergeControls: false,
      gutter: false,
      collapseUnchanged: {},
    });
    const extensions = [
      common(label, isYaml),
      EditorState.readOnly.of(true),
      EditorView.editable.of(false),
      EditorView.lineWrapping,
    ];
    // Against an empty text, the merge view would show one deleted line.
    const view = new EditorView({
      parent: parent.current,
      doc: after,
      extensions: [extensions, before ? merge : []],
    });
    return () => view.destroy();
  }, [label, isYaml, before, after]);
  return <div class={before === '' ? 'code added' : 'code'} ref={parent} />;
}

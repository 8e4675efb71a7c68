import { useState } from 'preact/hooks';
import type { SnapshotView, Version, Versions } from '#features/data/backup-files/schemas.ts';
import { type Chosen, contentPath } from '../components/file-actions.tsx';
import { Empty, Loaded } from '../components/layout.tsx';
import { lazy } from '../components/lazy.tsx';
import { bytes } from '../format.ts';
import { request } from '../state/api.ts';
import { useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { describeSnapshot, useFiles } from './file-lists.tsx';

const TEXT_BYTES = 512 * 1024;
const TextDiff = lazy(() => import('../components/code-editor.tsx'), 'TextDiff');

/** Returns why there is no text instead of throwing, because a failed query is repeated, and each read is audited. */
async function load(versions: string, signal: AbortSignal): Promise<string[] | string> {
  const texts: string[] = [];
  for (const one of JSON.parse(versions) as Chosen[])
    try {
      if (one.file.sizeBytes > TEXT_BYTES) return `Files over ${bytes(TEXT_BYTES)} have no preview.`;
      const text = await (await request('GET', `${contentPath(one)}&maxBytes=${TEXT_BYTES}`, undefined, signal)).text();
      if (text.includes('\0') || text.includes('\ufffd')) return 'There is no preview, because this is not UTF-8 text.';
      texts.push(text);
    } catch (error) {
      return (error as Error).message;
    }
  return texts;
}

/** A file's text in the snapshot `shown`, or the changes between that and another version, from the older to the newer. */
export function TextPreview({ chosen, shown }: { chosen: Chosen; shown: SnapshotView }) {
  const { set, file, name } = chosen;
  const [offsite] = useParam('offsite');
  const [other, setOther] = useState<Version>();
  const { items = [] } = useFiles<Versions>(set, 'versions', { path: file.path, offsite }).data ?? {};
  const versions = items.filter(({ kind }) => kind === 'file');
  const sides = other ? [{ ...chosen, file: other, backup: other.backup }, chosen] : [chosen];
  if (other && !shown.newest && (other.lastSeen.newest || other.lastSeen.at > shown.at)) sides.reverse();
  const query = useQuery(JSON.stringify(sides), { load, everyMs: Number.POSITIVE_INFINITY });
  const view = ([before, after]: string[]) => {
    if (before === after) return <Empty>The two versions have the same text.</Empty>;
    if (before?.replaceAll('\r\n', '\n') === after?.replaceAll('\r\n', '\n'))
      return <Empty>The two versions differ only in their line endings.</Empty>;
    const texts = after === undefined ? { after: before ?? '' } : { before, after };
    return <TextDiff label={`Text of ${name}`} isYaml={/\.ya?ml$/.test(name)} {...texts} />;
  };
  return (
    <>
      {versions.length > 1 && (other || Array.isArray(query.data)) && (
        <label class="choice">
          Compared with{' '}
          <select
            value={other?.backup ?? ''}
            onChange={({ currentTarget }) => setOther(versions.find(({ backup }) => backup === currentTarget.value))}
          >
            <option value="">No other version</option>
            {versions.map(({ backup, lastSeen }) => (
              <option key={backup} value={backup}>
                {describeSnapshot(lastSeen)}
              </option>
            ))}
          </select>
        </label>
      )}
      <Loaded query={query}>{(texts) => (typeof texts === 'string' ? <Empty>{texts}</Empty> : view(texts))}</Loaded>
    </>
  );
}

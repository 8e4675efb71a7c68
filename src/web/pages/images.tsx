import type { PullLine } from '#features/applications/images/schemas.ts';
import { shortImageId } from '#model/image-reference.ts';
import type { ImageView } from '#services/api/views-images.ts';
import { Action, Field, Search, textOf } from '../components/forms.tsx';
import { ImageUpdates } from '../components/image-updates.tsx';
import { Card, Heading } from '../components/layout.tsx';
import { LoadedTable } from '../components/table.tsx';
import { TaskLinks } from '../components/task-links.tsx';
import { bytes, matches, NONE } from '../format.ts';
import { call, request } from '../state/api.ts';
import { useList } from '../state/query.ts';
import { useParam } from '../state/router.ts';
import { can } from '../state/session.ts';

type Removal = Record<'node' | 'image' | 'outcome' | 'reason', string>;

async function pull(form: FormData): Promise<void> {
  const image = textOf(form, 'image');
  const lines = (await (await request('POST', '/v1/images/pull', { image })).text()).trim().split('\n');
  const last = JSON.parse(lines.at(-1) || '{}') as PullLine;
  if (last.state === 'failed') throw new Error([last.words, last.hint ?? []].flat().join('\nHint: '));
  if (last.state !== 'done') throw new Error(`The peer did not finish pulling ${image}; try again.`);
}

async function remove(image: string): Promise<void> {
  const { items } = await call<{ items: Removal[] }>('POST', '/v1/images/remove', { images: [image] });
  const kept = items.filter(({ outcome }) => outcome !== 'removed');
  if (kept.length > 0) throw new Error(kept.map((one) => `${one.node} keeps ${one.image}: ${one.reason}`).join('\n'));
}

const Remove = ({ image, nodes, tasks }: ImageView) =>
  tasks.length === 0 && (
    <Action label="Remove" destructive done={`${image} removed`} run={() => remove(image)}>
      <p>
        Remove {image} from {nodes.join(', ')}?
      </p>
    </Action>
  );

export function Images() {
  // Each request asks every machine's engine.
  const query = useList<ImageView>('/v1/images', { everyMs: 3000 });
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Images">
        <Action label="Pull" done="Image pulled" run={pull}>
          <Field label="Image" name="image" required hint="Such as nginx:1. Running tasks keep their version." />
        </Action>
      </Heading>
      <ImageUpdates />
      <Card title="On all machines" actions={<Search label="Search images" value={search} onChange={setSearch} />}>
        <LoadedTable
          query={query}
          rows={query.items.filter(({ image, id }) => matches(search, image, id))}
          id={(one) => one.image}
          empty={query.items.length > 0 ? 'No image matches.' : 'No machine has an image yet.'}
          columns={{
            Image: (one) => one.image,
            Id: (one) => (one.id ? <code>{shortImageId(one.id)}</code> : NONE),
            Size: (one) => (one.id ? bytes(one.sizeBytes) : NONE),
            Machines: (one) => one.nodes.join(', ') || <span class="tinted warn">none has it</span>,
            'Used by': (one) => <TaskLinks names={one.tasks} />,
            ...(can('operator') && { Actions: Remove }),
          }}
        />
      </Card>
    </>
  );
}

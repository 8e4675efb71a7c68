import { mergeEvents } from '#features/monitoring/web-page/client.ts';
import type { EventView } from '#services/api/schemas.ts';
import { Search } from '../components/forms.tsx';
import { Badge, Card, Heading } from '../components/layout.tsx';
import { LoadedTable } from '../components/table.tsx';
import { dateTime, describeEvent, matches } from '../format.ts';
import { useCluster } from '../state/cluster.ts';
import { useList } from '../state/query.ts';
import { useParam } from '../state/router.ts';

export function Events() {
  const query = useList<EventView>('/v1/events');
  const seenHere = useCluster().events.filter(({ index }) => index === 0);
  const [search, setSearch] = useParam('q');
  return (
    <>
      <Heading title="Events" />
      <Card title="Newest first" actions={<Search label="Search events" value={search} onChange={setSearch} />}>
        <LoadedTable
          query={query}
          rows={mergeEvents(query.items, seenHere)
            .filter((one) => matches(search, one.type, one.subject, one.message))
            .reverse()}
          empty="No event matches."
          columns={{
            Time: (one) => <time>{dateTime(one.at)}</time>,
            Type: (one) => <Badge state={one.type} />,
            Message: describeEvent,
          }}
        />
      </Card>
    </>
  );
}

import type { SysInfo, TelemetryPage } from '../../features/telemetry/schemas.ts';
import { parseDurationMs } from '../../model/human-units.ts';
import { useCallback } from 'preact/hooks';
import { Chart } from '../components/chart.tsx';
import { Choice } from '../components/forms.tsx';
import { Card, Empty, Loaded, Notice } from '../components/layout.tsx';
import { call, v1 } from '../state/api.ts';
import { cluster } from '../state/cluster.ts';
import { useQuery } from '../state/query.ts';
import { useParam } from '../state/router.ts';

const unit = (suffix: string) => (value: number) => `${Number(value.toFixed(1))}${suffix}`;
const CHARTS = [
  ['cpu_util', 'CPU', unit('%')],
  ['mem_util', 'Memory', unit('%')],
  ['disk_util', 'Disk', unit('%')],
  ['temperature', 'Temperature', unit(' °C')],
  ['fan_rpm', 'Fan', unit(' rpm')],
  ['battery', 'Battery', unit('%')],
  ['gpu_util', 'GPU', unit('%')],
  ['gpu_mem_util', 'GPU memory', unit('%')],
  ['gpu_power', 'GPU power', unit(' W')],
] as const;

export function MachineCharts({ node }: { node: string }) {
  const [period, setPeriod] = useParam('period', '15m');
  const load = useCallback(
    (path: string, signal: AbortSignal) => {
      const since = Math.round((cluster.value?.now ?? 0) - (parseDurationMs(period) ?? 0));
      return call<TelemetryPage<SysInfo>>('GET', `${path}&since=${since}`, undefined, signal);
    },
    [period],
  );
  const query = useQuery(v1`/telemetry/sys_info?node=${node}`, { load, everyMs: 5000 });
  return (
    <Card
      title="History"
      actions={<Choice label="Last" value={period} onChange={setPeriod} options={['15m', '1h', '1d', '7d']} />}
    >
      <Loaded query={query}>
        {({ items, unreachable }) =>
          items.length < 2 ? (
            <Empty>Not enough samples in this period.</Empty>
          ) : (
            <>
              {unreachable.length > 0 && (
                <Notice>This machine does not answer. These samples are another machine's copy.</Notice>
              )}
              <div class="charts">
                {CHARTS.filter(([column]) => items.some((row) => row[column] !== null)).map(
                  ([column, title, format]) => (
                    <Chart
                      key={column}
                      title={title}
                      format={format}
                      x={items.map((row) => row.timestamp)}
                      series={{ [title]: items.map((row) => row[column]) }}
                    />
                  ),
                )}
              </div>
            </>
          )
        }
      </Loaded>
    </Card>
  );
}

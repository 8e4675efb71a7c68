import { useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import 'uplot/dist/uPlot.min.css';
import { NONE } from '../format.ts';

/** Legible on both themes, and to colour-blind readers. */
const COLOURS = ['#4a7df0', '#d55e00', '#009e73', '#cc79a7', '#e69f00', '#56b4e9'];
const AXIS = { stroke: '#7a8496', grid: { stroke: '#7a849626', width: 1 }, ticks: { show: false } };
const HEIGHT = 180;

interface Props {
  title: string;
  /** Seconds since the epoch, unless `xLabel` names another quantity. */
  x: number[];
  xLabel?: string;
  series: Record<string, (number | null)[]>;
  format: (value: number) => string;
}

export function Chart({ title, x, xLabel, series, format }: Props) {
  const ref = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const names = Object.keys(series).join('\n');
  useEffect(() => {
    const element = ref.current as HTMLDivElement;
    const lines = names.split('\n').map(
      (label, i): uPlot.Series => ({
        label,
        stroke: `${COLOURS[i % COLOURS.length]}`,
        fill: `${COLOURS[i % COLOURS.length]}18`,
        width: 2,
        value: (_, value) => (value === null ? NONE : format(value)),
      }),
    );
    const chart = new uPlot(
      {
        width: element.clientWidth,
        height: HEIGHT,
        cursor: { drag: { x: false }, y: false },
        scales: { x: { time: xLabel === undefined }, y: { range: (_, _min, max) => [0, max * 1.1 || 1] } },
        axes: [
          { ...AXIS, size: 36, space: 70 },
          { ...AXIS, size: 64, values: (_, ticks) => ticks.map(format) },
        ],
        series: [{ label: xLabel ?? 'Time' }, ...lines],
      },
      undefined,
      element,
    );
    plot.current = chart;
    const observer = new ResizeObserver(
      () => chart.width !== element.clientWidth && chart.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    observer.observe(element);
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [names, xLabel, format]);
  useEffect(() => plot.current?.setData([x, ...Object.values(series)]));
  return (
    <figure>
      <figcaption>{title}</figcaption>
      <div ref={ref} />
    </figure>
  );
}

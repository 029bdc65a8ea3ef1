import { useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import { brief, clock, duration, stamp } from '../lib/format';
import { dark } from '../lib/prefs';

const colour = (name: string): string => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

export interface Series { label: string; values: (number | null)[]; tone?: string; unit?: 'ms' | ''; /** Whether some times have no value. */ dots?: boolean; /** Whether the line is dashed, and uses the right axis. */ isRight?: boolean }
interface Props { times: number[]; series: Series[]; height?: number; label: string; /** The title of the right axis, if there is one. */ rightLabel?: string; marks?: { at: number; text: string }[] }

/** If a chart has fewer values than this, each value is marked, because a line through a single value is invisible. */
const few = 15;

/** Returns the labels of the time axis. Times are in seconds. Long charts name the day instead of the second. */
function timeLabels(u: uPlot, times: number[]): string[] {
  const hours = ((u.scales.x.max ?? 0) - (u.scales.x.min ?? 0)) / 3600;
  return times.map((t) => (hours < 2 ? clock(t * 1000) : `${new Date(t * 1000).toLocaleDateString('en', { weekday: 'short' })} ${clock(t * 1000).slice(0, 5)}`));
}

/** A chart of values over time. Vertical lines mark events. Times are in ms. */
export function Chart({ times, series, height = 190, label, rightLabel, marks = [] }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const now = useRef(marks);
  now.current = marks;
  const data = [times.map((t) => t / 1000), ...series.map((s) => s.values)] as uPlot.AlignedData;
  const unit = series[0]?.unit;
  const shown = dark.value;
  useEffect(() => {
    const b = box.current;
    if (!b) return undefined;
    const show = (v: number | null): string => (v === null ? '–' : unit === 'ms' ? duration(v) : String(Math.round(v * 10) / 10));
    // While the pointer is outside of the chart, the legend shows the latest values.
    const value = (u: uPlot, v: number | null, series: number, index: number | null): string => show(index === null ? u.data[series].at(-1) ?? null : v);
    const axis = { stroke: colour('--muted'), grid: { stroke: colour('--line'), width: 1 }, ticks: { show: false }, font: '11px system-ui, sans-serif' };
    const rightAxis: uPlot.Axis = { ...axis, scale: 'right', side: 1, size: 44, grid: { show: false }, label: rightLabel, labelSize: 16, labelFont: axis.font, values: (_, v) => v.map((n) => (Number.isInteger(n) ? brief(n) : '')) };
    const range: uPlot.Scale.Range = (_, __, max) => [0, Math.max(max * 1.1, unit === 'ms' ? 10 : 1)];
    const p = new uPlot({
      width: b.clientWidth, height, cursor: { points: { size: 6 } }, legend: { live: true },
      series: [{ label: 'Time', value: (_, v, __, index) => (index === null ? 'latest' : (Date.now() - v * 1000 > 7_200_000 ? stamp : clock)(v * 1000)) }, ...series.map((s) => ({
        label: s.label, stroke: colour(s.tone ?? '--accent'), width: 1.5, points: { show: (u: uPlot, i: number): boolean => Boolean(s.dots) && [...u.data[i]].filter((v) => v !== null).length < few, size: 5 }, spanGaps: Boolean(s.dots), value,
        ...(s.isRight && { scale: 'right', dash: [5, 3] }),
      }))],
      axes: [{ ...axis, size: 28, values: timeLabels, space: 90 }, { ...axis, size: 52, values: (_, v) => v.map(show) }, ...(rightLabel ? [rightAxis] : [])],
      scales: { y: { range }, right: { range } },
      hooks: { draw: [(u) => draw(u, now.current)] },
    }, data, b);
    plot.current = p;
    const seen = new ResizeObserver(() => p.setSize({ width: b.clientWidth, height }));
    seen.observe(b);
    return () => {
      seen.disconnect();
      p.destroy();
    };
  }, [shown, series.length, height]);
  useEffect(() => plot.current?.setData(data), [times, series]);
  return <div class="chart" ref={box} role="img" aria-label={label} />;
}

function draw(u: uPlot, marks: { at: number; text: string }[]): void {
  const c = u.ctx;
  c.save();
  c.strokeStyle = c.fillStyle = colour('--wait');
  c.setLineDash([4, 3]);
  c.font = `${11 * devicePixelRatio}px system-ui, sans-serif`;
  c.textAlign = 'left';
  const lines = marks.map((m) => u.valToPos(m.at / 1000, 'x', true));
  for (const [i, m] of marks.entries()) {
    const x = lines[i];
    if (x < u.bbox.left || x > u.bbox.left + u.bbox.width) continue;
    c.beginPath();
    c.moveTo(x, u.bbox.top);
    c.lineTo(x, u.bbox.top + u.bbox.height);
    c.stroke();
    const left = x > u.bbox.left + u.bbox.width * 0.9;
    const width = c.measureText(m.text).width;
    const start = left ? x - 4 - width : x + 4;
    // If marks are close together, only the last one has a text.
    if (!lines.some((l) => l > start && l < start + width)) c.fillText(m.text, start, u.bbox.top + 10 * devicePixelRatio);
  }
  c.restore();
}

/** A small line chart without axes. */
export function Spark({ values, tone = 'run' }: { values: number[]; tone?: string }) {
  if (values.length < 2) return null;
  const top = Math.max(...values) || 1;
  const points = values.map((v, i) => `${((i / (values.length - 1)) * 100).toFixed(2)} ${(30 - (v / top) * 28).toFixed(2)}`);
  return (
    <svg class={`spark ${tone}`} viewBox="0 0 100 31" preserveAspectRatio="none" aria-hidden="true">
      <path class="area" d={`M0 31L${points.join('L')}L100 31Z`} />
      <path d={`M${points.join('L')}`} />
    </svg>
  );
}

// Functions for the response of GetOverview.
import { num } from './format';
import type { GetOverviewResponse, SeriesPoint } from './types';

export const column = (o: GetOverviewResponse | undefined, name: keyof SeriesPoint): number[] => (o?.series ?? []).map((p) => num(p[name]));

/** Returns when the term changed, which means that a new leader was elected. */
export function elections(series: SeriesPoint[]): { at: number; text: string }[] {
  return series.slice(1).flatMap((p, i) => (num(p.term) > num(series[i].term) && num(series[i].term) > 0 ? [{ at: num(p.atMs), text: `term ${num(p.term)}` }] : []));
}

// Calculates the layout of a run's graph in layers. Each step stands one layer behind its latest parent, and as close as possible
// to the middle of its parents. A line that skips layers gets a lane in each of them, so that it passes between the steps.
// To untangle the lines, the layers are ordered several times, alternately by their parents and by their children.
// A library for this would take a sixth of the size that the page may have.

export interface Step { id: string; name: string; parents: string[] }
export interface Box { id: string; x: number; y: number }
export interface Plan { boxes: Box[]; lines: string[]; width: number; height: number }

/** A step or a lane. `breadth` and `middle` are measured across the direction of the graph. */
interface Spot { layer: number; breadth: number; middle: number; parents: Spot[]; children: Spot[]; isLane?: boolean; lane?: Spot }

const gap = 14;
const margin = 2;
const rounds = 3;

/**
 * Returns the positions of the steps and the lines between them. Parents can be given by id or by name. If down is
 * true, the graph goes from top to bottom, for narrow windows.
 */
export function place(steps: Step[], size: { w: number; h: number }, down = false): Plan {
  const [length, breadth, layerGap] = down ? [size.h, size.w, 30] : [size.w, size.h, 36];
  const { spots, layers } = assignLayers(steps, breadth);
  for (const layer of layers) spread(layer, 'parents');
  for (let round = 0; round < rounds; round++) {
    for (const layer of [...layers].reverse()) spread(layer, 'children');
    for (const layer of layers) spread(layer, 'parents');
  }
  const all = layers.flat();
  const edge = all.reduce((least, s) => Math.min(least, s.middle - s.breadth / 2), all[0]?.middle ?? 0) - margin;
  const start = (s: Spot): number => margin + s.layer * (length + layerGap);
  const turn = (along: number, across: number): [number, number] => (down ? [across - edge, along] : [along, across - edge]);
  const line = (from: Spot, to: Spot): string => {
    const bend = start(to) - layerGap / 2;
    const curve = `M${turn(start(from) + length, from.middle)}C${turn(bend, from.middle)} ${turn(bend, to.middle)} ${turn(start(to), to.middle)}`;
    return to.isLane ? `${curve}L${turn(start(to) + length, to.middle)}` : curve;
  };
  const boxes = spots.map((s, i) => {
    const [x, y] = turn(start(s), s.middle - breadth / 2);
    return { id: steps[i].id, x, y };
  });
  const farEdge = all.reduce((most, s) => Math.max(most, s.middle + s.breadth / 2), edge) + margin;
  const [width, height] = turn(layers.length * (length + layerGap) - layerGap + 2 * margin, farEdge);
  return { boxes, lines: all.flatMap((s) => s.parents.map((p) => line(p, s))), width, height };
}

/** Returns the spot of each step, and the spots of each layer. All parents of a spot are in the layer before it. */
function assignLayers(steps: Step[], breadth: number): { spots: Spot[]; layers: Spot[][] } {
  const known = new Map(steps.flatMap((s) => [[s.name, s], [s.id, s]]));
  const made = new Map<Step, Spot | undefined>();
  const layers: Spot[][] = [];
  const add = (spot: Spot): Spot => {
    (layers[spot.layer] ??= []).push(spot);
    for (const parent of spot.parents) parent.children.push(spot);
    return spot;
  };
  // All lines from one step share its lanes.
  const extend = (from: Spot, layer: number): Spot => (from.layer === layer ? from
    : extend(from.lane ??= add({ layer: from.layer + 1, breadth: 0, middle: 0, parents: [from], children: [], isLane: true }), layer));
  const spotOf = (step?: Step): Spot | undefined => {
    if (!step || made.has(step)) return step && made.get(step);
    made.set(step, undefined); // a parent that closes a cycle is ignored
    const parents = [...new Set(step.parents.flatMap((p) => spotOf(known.get(p)) ?? []))];
    const layer = Math.max(-1, ...parents.map((p) => p.layer)) + 1;
    made.set(step, add({ layer, breadth, middle: 0, parents: parents.map((p) => extend(p, layer - 1)), children: [] }));
    return made.get(step);
  };
  return { spots: steps.flatMap((s) => spotOf(s) ?? []), layers };
}

/**
 * Moves the spots of a layer towards the middle of their parents or children. Spots that would overlap form a group, whose middle
 * is the average of their ideal positions.
 */
function spread(layer: Spot[], towards: 'parents' | 'children'): void {
  for (const s of layer) {
    if (s[towards].length) s.middle = s[towards].reduce((sum, other) => sum + other.middle, 0) / s[towards].length;
  }
  const groups: { spots: Spot[]; middle: number; breadth: number }[] = [];
  for (const s of layer.sort((a, b) => a.middle - b.middle)) {
    let group = { spots: [s], middle: s.middle, breadth: s.breadth + gap };
    for (let last = groups.at(-1); last && group.middle - last.middle < (group.breadth + last.breadth) / 2; last = groups.at(-1)) {
      last.spots.push(...group.spots);
      last.middle += ((group.middle - last.middle) * group.spots.length) / last.spots.length;
      last.breadth += group.breadth;
      group = last;
      groups.pop();
    }
    groups.push(group);
  }
  for (const group of groups) {
    let edge = group.middle - group.breadth / 2;
    for (const s of group.spots) {
      s.middle = edge + (s.breadth + gap) / 2;
      edge += s.breadth + gap;
    }
  }
}

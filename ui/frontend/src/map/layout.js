// Arrange the map in the rows of a CSS grid.
//
// The places are stacked, and the internet is a bar beside all of them. So an arrow to or from the internet is a
// straight line. A link between two places is a bracket on their other side: it leaves one place at a port, runs along
// a lane, and enters the other place at a port. All links from one place share their first port and their lane.

// Brackets are at most this fraction of the available width apart, so that a few of them stay close to the places.
const MAX_LANE_WIDTH = 1 / 3;

// Return where the places and the links go.
//   places: The ids of the places, from top to bottom.
//   links: Objects with a `source`, a `target` and a `kind`. An end that is not among the places is the internet.
// In the result, `rows` has the first and the last grid line of each place, by its id. Each of the `links` has the
// grid lines `from` and `to` of its ends, and `depth`, which is the position of its lane from 0 to 1.
export function arrange(places, links) {
  const order = new Map(places.map((id, index) => [id, index]));
  const isLocal = (link) => order.has(link.source) && order.has(link.target);
  const [local, external] = [links.filter(isLocal), links.filter((link) => !isLocal(link))];
  const rows = {};
  const lines = new Map(); // the grid line of each port
  let top = 1;
  for (const id of places) {
    const internetPorts = external.filter((link) => link.source === id || link.target === id);
    const sides = [internetPorts, localPorts(id, local, order)];
    // Each port takes two rows, so that there is a grid line through its middle.
    const height = 2 * Math.max(1, ...sides.map((ports) => ports.length));
    for (const ports of sides)
      ports.forEach((port, index) => lines.set(port, top + Math.round(((index + 0.5) * height) / ports.length)));
    rows[id] = [top, top + height];
    top += height;
  }
  const brackets = local.map((link) => ({ ...link, from: lines.get(bundleOf(link)), to: lines.get(link) }));
  const arrows = external.map((link) => ({ ...link, from: lines.get(link), to: lines.get(link) }));
  return { rows, lastLine: top, links: [...arrows, ...withLanes(brackets)] };
}

// Return the name that the links of one kind from one place have in common.
const bundleOf = (link) => `${link.kind} ${link.source}`;

// Return the ports of a place for links to other places: each link that arrives, and each bundle that leaves.
// They are sorted by the position of the other end, so that few lines cross.
function localPorts(id, links, order) {
  const otherEnds = new Map();
  for (const link of links) {
    if (link.target === id) otherEnds.set(link, order.get(link.source));
    if (link.source === id) otherEnds.set(bundleOf(link), order.get(link.target));
  }
  return [...otherEnds.keys()].sort((a, b) => otherEnds.get(a) - otherEnds.get(b));
}

// Add the `depth` to each bracket. Short bundles get the inner lanes, and bundles that don't overlap share a lane.
function withLanes(brackets) {
  const spans = new Map();
  for (const bracket of brackets) {
    const ends = [...(spans.get(bundleOf(bracket)) ?? []), bracket.from, bracket.to];
    spans.set(bundleOf(bracket), [Math.min(...ends), Math.max(...ends)]);
  }
  const length = ([, [first, last]]) => last - first;
  const lanes = []; // the spans in each lane
  const laneOf = new Map();
  for (const [bundle, [first, last]] of [...spans].sort((a, b) => length(a) - length(b))) {
    const free = lanes.findIndex((taken) => taken.every(([start, end]) => end < first || last < start));
    const lane = free < 0 ? lanes.length : free;
    (lanes[lane] ??= []).push([first, last]);
    laneOf.set(bundle, lane);
  }
  const laneWidth = Math.min(MAX_LANE_WIDTH, 1 / lanes.length);
  return brackets.map((bracket) => ({ ...bracket, depth: (laneOf.get(bundleOf(bracket)) + 1) * laneWidth }));
}

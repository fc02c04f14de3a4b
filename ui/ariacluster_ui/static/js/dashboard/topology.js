// A diagram of the leader with the other nodes around it. After an election, the old and the new leader change places.
// A cluster of more than `MAX_AROUND` nodes is drawn as a honeycomb instead, with one cell for each node.
import { Icon, format, isMissing, nodeColor, state, t, url } from "ariacluster";
import template from "ariacluster/dashboard/topology.vue";

const MAX_AROUND = 12;
const MAX_NAME = 16;
const WIDTH = 400;
const HEIGHT = 330;
const RADIUS = 20;
const CIRCUMFERENCE = 2 * Math.PI * RADIUS;
const CENTER = { x: WIDTH / 2, y: 150 };
// The positions for clusters of two and three nodes, as offsets from the center, the leader first.
const SMALL_CLUSTERS = {
  2: [
    [-80, 0],
    [80, 0],
  ],
  3: [
    [0, -64],
    [-112, 76],
    [112, 76],
  ],
};

function toneOf(node) {
  if (node.status === "offline") return isMissing(node) ? "var(--ac-error)" : "var(--ac-faint)";
  return node.shown_status === "draining" ? "var(--ac-warn)" : nodeColor(node.id);
}

function detailOf(node, speed) {
  if (["offline", "draining"].includes(node.status)) return t(`status.${node.shown_status}`);
  return speed ? `↓ ${format.speed(speed)}` : t("status.idle");
}

const labelOf = (node) =>
  t("topology.node", {
    name: node.name,
    status: t(`status.${node.shown_status}`),
    cpu: state.nodeStats[node.id]?.cpu || 0,
  });

export default {
  components: { Icon },
  setup: () => ({ WIDTH, HEIGHT, RADIUS }),
  data: () => ({ state, hovered: null }),
  computed: {
    nodes: () => Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name) || (a.id < b.id ? -1 : 1)),
    leader: () => state.nodes[state.summary.leader?.id]?.id ?? null,
    honeycomb() {
      return this.nodes.length > MAX_AROUND;
    },
    positions() {
      const others = this.nodes.map((node) => node.id).filter((id) => id !== this.leader);
      const small = this.leader && SMALL_CLUSTERS[this.nodes.length];
      if (small)
        return Object.fromEntries(
          [this.leader, ...others].map((id, i) => [id, { x: CENTER.x + small[i][0], y: CENTER.y + small[i][1] }]),
        );
      const radius = others.length > 6 ? 152 : 140;
      const around = others.map((id, i) => {
        const angle = -Math.PI / 2 + ((i + (others.length % 2 ? 0 : 0.5)) * 2 * Math.PI) / others.length;
        return [id, { x: CENTER.x + radius * Math.cos(angle), y: CENTER.y + 116 * Math.sin(angle) }];
      });
      return { [this.leader]: CENTER, ...Object.fromEntries(around) };
    },
    circles() {
      return this.nodes.map((node) => {
        const offline = node.status === "offline";
        const speed = state.nodeSpeeds[node.id]?.[0] || 0;
        const cpu = (!offline && state.nodeStats[node.id]?.cpu) || 0;
        return {
          id: node.id,
          ...this.positions[node.id],
          name: node.name.length > MAX_NAME ? `${node.name.slice(0, MAX_NAME - 1)}…` : node.name,
          letter: isMissing(node) ? "!" : [...node.name][0]?.toUpperCase(),
          offline,
          tone: toneOf(node),
          arc: (CIRCUMFERENCE * (isMissing(node) ? 100 : cpu)) / 100,
          detail: detailOf(node, speed),
          active: !offline && speed > 0,
          leader: node.id === this.leader,
          label: labelOf(node),
        };
      });
    },
    center() {
      return this.circles.find((circle) => circle.leader);
    },
    cells() {
      const count = this.nodes.length;
      // Choose the number of columns that gives a compact shape and fills the last row best.
      const ideal = Math.ceil(Math.sqrt(count * 1.2));
      const waste = (columns) => Math.ceil(count / columns) * columns - count + Math.abs(columns - ideal) / 4;
      const columns = [ideal - 1, ideal, ideal + 1, ideal + 2].reduce((a, b) => (waste(b) < waste(a) ? b : a));
      const rows = Math.ceil(count / columns);
      const size = Math.min((WIDTH - 20) / (columns + 0.5) / Math.sqrt(3), (HEIGHT - 40) / (rows * 1.5 + 0.5));
      const columnWidth = size * Math.sqrt(3);
      const left = (WIDTH - (columns + 0.5) * columnWidth) / 2 + columnWidth / 2;
      const top = (HEIGHT - 20 - (rows * 1.5 + 0.5) * size) / 2 + size;
      const corner = (i) => {
        const angle = (i * Math.PI) / 3;
        return `${(size * 0.94 * Math.sin(angle)).toFixed(1)},${(size * 0.94 * Math.cos(angle)).toFixed(1)}`;
      };
      const points = [0, 1, 2, 3, 4, 5].map(corner).join(" ");
      return this.nodes.map((node, i) => {
        const row = Math.floor(i / columns);
        const used = node.slots ? (state.nodeStats[node.id]?.used || 0) / node.slots : 0;
        const offline = node.status === "offline";
        const percent = offline ? 30 : Math.round(18 + 72 * Math.min(1, used));
        return {
          id: node.id,
          points,
          x: left + (i % columns) * columnWidth + (row % 2 ? columnWidth / 2 : 0),
          y: top + row * size * 1.5,
          fill: `color-mix(in srgb, ${toneOf(node)} ${percent}%, var(--ac-surface))`,
          missing: isMissing(node),
          leader: node.id === this.leader,
          label: labelOf(node),
        };
      });
    },
    hint() {
      const node = state.nodes[this.hovered];
      if (node) {
        const speed = format.speed(state.nodeSpeeds[node.id]?.[0] || 0);
        return `${node.name} · ${t(`status.${node.shown_status}`)} · ↓ ${speed}`;
      }
      return this.leader ? t("topology.leader", { name: state.summary.leader.name }) : "";
    },
  },
  methods: {
    t,
    url,
    // Return the SVG path of the line from the leader to another node, with a gap at both ends.
    edge(circle) {
      const [dx, dy] = [circle.x - this.center.x, circle.y - this.center.y];
      const distance = Math.hypot(dx, dy) || 1;
      const [ux, uy] = [dx / distance, dy / distance];
      // A node's label is below it, so a line that leaves a node downwards needs a larger gap there.
      const start = RADIUS + (uy > 0.6 ? 50 : 8);
      const end = RADIUS + (uy < -0.6 ? 44 : 7);
      const from = `${this.center.x + ux * start} ${this.center.y + uy * start}`;
      const to = `${circle.x - ux * end} ${circle.y - uy * end}`;
      return `M${from}L${to}`;
    },
    dash: (circle) => `${circle.arc} ${CIRCUMFERENCE}`,
  },
  template,
};

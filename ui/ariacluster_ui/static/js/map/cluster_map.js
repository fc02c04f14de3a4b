// The map of the cluster: the internet, all nodes, an arrow for each flow, and a line for each missing path.
import { Icon, format, nodeColor, nodeName, state, t, url } from "ariacluster";
import { arrange } from "ariacluster/map/layout.js";
import { nodeView } from "ariacluster/nodes/status_and_menu.js";
import { CLIENTS, INTERNET } from "ariacluster/state.js";
import template from "ariacluster/map/cluster_map.vue";

const MAX_LARGE_NODES = 4;
const MAX_MEDIUM_NODES = 10;

const isKnown = (place) => place === INTERNET || place === CLIENTS || place in state.nodes;
const nameOf = (place) => (place === CLIENTS ? t("map.clients") : nodeName(place));

function kindOf(flow) {
  if (flow.source === INTERNET) return "down";
  return flow.target === INTERNET ? "up" : "lan";
}

// Return the page that shows the downloads of a flow. A flow without any leads to its node.
function pageOf({ source, target, tasks }) {
  if (tasks.length > 1) return `/downloads?ids=${tasks.join(",")}`;
  return tasks.length ? `/downloads/${tasks[0]}` : `/nodes/${source in state.nodes ? source : target}`;
}

function arrowFor(flow) {
  const { source, target } = flow;
  const [kind, speed] = [kindOf(flow), format.speed(flow.speed)];
  const description = t(`map.flow.${kind}`, { source: nameOf(source), target: nameOf(target), speed });
  const color = kind === "lan" ? nodeColor(source) : null;
  return { source, target, kind, color, description, label: speed, page: pageOf(flow) };
}

// Return a link for each pair of nodes without a path. It starts at the node that lacks more paths, so that all lines
// of a node behind a firewall share one lane.
function missingPaths(nodes) {
  const ranked = [...nodes].sort((a, b) => b.no_path_to.length - a.no_path_to.length);
  return ranked.flatMap((node, rank) =>
    ranked
      .filter((other, otherRank) => otherRank > rank && node.no_path_to.includes(other.id))
      .map((other) => ({
        source: node.id,
        target: other.id,
        kind: "blocked",
        label: t("map.blocked"),
        description: t("map.no_path", { source: node.name, target: other.name }),
        page: `/nodes/${node.id}`,
      })),
  );
}

// Return how many of these voters may fail, whichever they are, so that one of the rest still reaches a majority.
// The result is -1 if none does even now. There are at most five voters, so it tries all combinations.
function spareVoters(voters, majority) {
  const reachedBy = (voter) => voters.filter((other) => !voter.no_path_to.includes(other.id));
  if (!voters.some((voter) => reachedBy(voter).length >= majority)) return -1;
  const without = (failed) => voters.filter((other) => other !== failed);
  return 1 + Math.min(...voters.map((failed) => spareVoters(without(failed), majority)));
}

function metersOf(node) {
  const free = node.disk ? t("node.disk_free", { size: format.size(node.free) }) : "—";
  return [
    { name: t("node.cpu"), value: format.wholePercent(node.cpu), percent: node.cpu, tone: "accent" },
    { name: t("map.memory"), value: format.wholePercent(node.mem), percent: node.mem, tone: "accent" },
    { name: t("node.disk"), value: free, percent: 100 * node.diskUsed, tone: node.tone },
  ];
}

export default {
  components: { Icon },
  computed: {
    sortedNodes: () =>
      Object.values(state.nodes).sort(
        (a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }) || a.id.localeCompare(b.id),
      ),
    nodes: ({ sortedNodes }) => sortedNodes.map((node) => nodeView(node.id)),
    flows: () => Object.values(state.flows).filter((flow) => isKnown(flow.source) && isKnown(flow.target)),
    missingPaths: ({ sortedNodes }) => missingPaths(sortedNodes),
    layout({ sortedNodes, flows }) {
      const places = sortedNodes.map((node) => node.id);
      if (flows.some((flow) => flow.target === CLIENTS)) places.push(CLIENTS);
      return arrange(places, [...flows.map(arrowFor), ...this.missingPaths]);
    },
    size({ sortedNodes }) {
      if (sortedNodes.length <= MAX_LARGE_NODES) return "large";
      return sortedNodes.length <= MAX_MEDIUM_NODES ? "medium" : "small";
    },
    leader: () => state.summary.leader,
    // How many nodes may fail at once. There is nothing to say about a single node, or without a leader.
    tolerance({ leader, sortedNodes }) {
      if (!leader || sortedNodes.length < 2) return null;
      const voters = sortedNodes.filter((node) => node.role !== "learner");
      if (voters.length === 1) return { text: t("map.only_voter", { name: leader.name }), tone: "plain" };
      const online = voters.filter((node) => node.status !== "offline");
      const n = spareVoters(online, Math.floor(voters.length / 2) + 1);
      return n > 0 ? { text: t("map.may_fail", { n }), tone: "ok" } : { text: t("map.none_may_fail"), tone: "warn" };
    },
  },
  methods: {
    t,
    url,
    metersOf,
    // The usual statuses need no words, because the arrows show whether a node is busy.
    isUnusual: (node) => !!node.problem || !["online", "busy"].includes(node.shown_status),
    rowOf(place) {
      return { gridRow: this.layout.rows[place].join(" / ") };
    },
    styleOf: ({ from, to, depth, color }) => ({ gridRow: `${from} / ${to}`, "--depth": depth, "--tone": color }),
  },
  template,
};

<script>
// The map of the cluster: the internet, all nodes, an arrow for each flow, and a line for each missing path.
import { Icon, format, nodeColor, nodeName, state, t, url } from "@/index.js";
import { arrange } from "@/map/layout.js";
import { nodeView } from "@/nodes/status_and_menu.js";
import { CLIENTS, INTERNET } from "@/state.js";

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
};
</script>

<template>
  <section :class="'ac-card ac-map ac-map-' + size" :aria-label="t('map.title')">
    <div class="ac-card-head">
      <h2>{{ t("map.title") }}</h2>
      <small v-if="nodes.length">{{ leader ? t("map.leader", { name: leader.name }) : t("map.no_leader") }}</small>
      <span v-if="tolerance" :class="'ac-pill ac-tone-' + tolerance.tone" :title="t('map.may_fail_help')">
        <Icon name="shield" />{{ tolerance.text }}
      </span>
    </div>
    <div v-if="nodes.length" class="ac-map-grid">
      <div class="ac-map-internet" :style="{ gridRow: '1 / ' + layout.lastLine }">
        <Icon name="globe" />
        <span>{{ t("map.internet") }}</span>
      </div>
      <a
        v-for="node in nodes"
        :key="node.id"
        :href="url('/nodes/' + node.id)"
        :class="['ac-map-node', node.offline && 'ac-map-offline', node.leader && 'ac-map-leader']"
        :style="[rowOf(node.id), { '--node': node.fill }]"
      >
        <span class="ac-map-title">
          <b class="ac-truncate" :title="node.name"><bdi>{{ node.name }}</bdi></b>
          <span v-if="node.leader" class="ac-pill ac-tone-gold" :title="t('map.leader_help')">
            <Icon name="crown" />{{ t("status.leader") }}
          </span>
          <span v-else-if="node.role !== 'learner'" class="ac-pill" :title="t('map.voter_help')">
            {{ t("map.voter") }}
          </span>
          <span v-if="isUnusual(node)" :class="'ac-pill ac-tone-' + node.pill.tone">
            <Icon :name="node.pill.icon" />{{ node.pill.text }}
          </span>
        </span>
        <span v-if="!node.offline" class="ac-map-meters">
          <span v-for="meter in metersOf(node)" :key="meter.name" :class="'ac-tone-' + meter.tone">
            <small>{{ meter.name }}</small>
            {{ meter.value }}
            <span class="ac-bar"><i :style="{ width: meter.percent + '%' }"></i></span>
          </span>
        </span>
        <span v-if="node.tags.length" class="ac-tags" :title="node.tags.join(', ')">
          <bdi v-for="tag in node.tags" :key="tag" class="ac-tag ac-truncate">{{ tag }}</bdi>
        </span>
      </a>
      <div v-if="layout.rows.clients" class="ac-map-node ac-map-clients" :style="rowOf('clients')">
        <span class="ac-map-title"><Icon name="monitor" /><b>{{ t("map.clients") }}</b></span>
      </div>
      <a
        v-for="link in layout.links"
        :key="link.kind + link.source + link.target"
        :href="url(link.page)"
        :class="['ac-map-link', 'ac-map-' + link.kind, link.to < link.from && 'ac-map-upwards']"
        :style="styleOf(link)"
        :aria-label="link.description"
        :title="link.description"
      >
        <span>{{ link.label }}</span>
      </a>
    </div>
  </section>
</template>

// Peers, trackers and ratio of a torrent that downloads or seeds.
import { Icon, format, state, t } from "ariacluster";
import template from "ariacluster/task_page/peers_and_trackers.vue";

export const TorrentCard = {
  components: { Icon },
  props: { task: Object, live: Object },
  computed: {
    facts() {
      const { seeders, up, uploaded, peers } = this.live;
      const { status, updated } = this.task;
      const done = status === "delivering" ? this.task.total : this.task.done;
      const facts = [
        [t("task.peers"), t("task.peers_of", { n: peers.length, seeders })],
        [t("task.uploaded"), format.size(uploaded) + (up ? ` (${format.speed(up)})` : "")],
        [t("task.ratio"), done ? format.ratio(uploaded / done) : "—"],
      ];
      return status === "completed" ? [...facts, [t("task.seeding"), format.duration(state.now - updated)]] : facts;
    },
  },
  methods: { t, speed: format.speed },
  template,
};

// Peers, trackers and ratio of a torrent that downloads or seeds.
import { Icon, format, t } from "ariacluster";
import template from "ariacluster/task_page/peers_and_trackers.vue";

export const TorrentCard = {
  components: { Icon },
  props: { task: Object, live: Object },
  computed: {
    facts() {
      const { seeders, up, uploaded, peers } = this.live;
      const { status, seeding } = this.task;
      const done = status === "delivering" ? this.task.total : this.task.done;
      const facts = [
        [t("task.peers"), t("task.peers_of", { n: peers.length, seeders })],
        [t("task.uploaded"), format.size(uploaded) + (up ? ` (${format.speed(up)})` : "")],
        [t("task.ratio"), done ? format.ratio(uploaded / done) : "—"],
      ];
      if (!seeding?.seconds) return facts;
      // A seeder records its time only now and then.
      return [...facts, [t("task.seeding"), t("task.seeding.time", { time: format.duration(seeding.seconds) })]];
    },
  },
  methods: { t, speed: format.speed },
  template,
};

<script>
// Peers, trackers and ratio of a torrent that downloads or seeds.
import { Icon, format, t } from "@/index.js";

export default {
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
};
</script>

<template>
  <section class="ac-card ac-torrent">
    <div class="ac-card-head">
      <h2>{{ t("kind.torrent") }}</h2>
    </div>
    <dl class="ac-facts">
      <div v-for="[name, text] in facts" :key="name">
        <dt>{{ name }}</dt>
        <dd>{{ text }}</dd>
      </div>
    </dl>
    <ul v-if="live.peers.length" class="ac-list" tabindex="0" :aria-label="t('task.peers')">
      <li v-for="[address, seeder, down, up] in live.peers" :key="address" class="ac-file">
        <Icon name="user" />
        <bdi class="ac-truncate ac-mono">{{ address }}</bdi>
        <span v-if="seeder" class="ac-pill ac-tone-seeding">{{ t("task.seeder") }}</span>
        <span class="ac-num ac-muted">↓ {{ speed(down) }} · ↑ {{ speed(up) }}</span>
      </li>
    </ul>
    <template v-if="live.trackers.length">
      <div class="ac-card-head">
        <h2>{{ t("task.trackers") }}</h2>
      </div>
      <ul class="ac-list" tabindex="0" :aria-label="t('task.trackers')">
        <li v-for="(tracker, i) in live.trackers" :key="i" class="ac-file">
          <Icon name="network" />
          <bdi class="ac-truncate ac-mono">{{ tracker }}</bdi>
        </li>
      </ul>
    </template>
  </section>
</template>

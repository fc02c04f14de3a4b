<script>
// The card on a download's page that lists its copies and transfers.
import { Icon, NodeChip, format, nodeName, t } from "@/index.js";
import { describe, canRemoveCopy } from "@/files/copies.js";

export default {
  components: { Icon, NodeChip },
  props: { copies: Array },
  emits: ["copy", "remove"],
  methods: { t, canRemoveCopy, describe, nodeName, size: format.size, speed: format.speed },
};
</script>

<template>
  <section class="ac-card ac-copies">
    <div class="ac-card-head">
      <h2>{{ t("add.copies") }}</h2>
    </div>
    <ul class="ac-list">
      <li v-for="copy in copies.map(describe)" :key="copy.node + !copy.path" :class="'ac-copy ac-tone-' + copy.tone">
        <div>
          <NodeChip :id="copy.node" link />
          <span class="ac-pill ac-num"><Icon :name="copy.icon" />{{ copy.label }} {{ copy.progress }}</span>
          <small v-if="copy.total" class="ac-muted ac-num">
            {{ size(copy.done) }} {{ t("of", { size: size(copy.total) })
            }}<template v-if="copy.speed"> · {{ speed(copy.speed) }} </template>
          </small>
          <button
            v-if="canRemoveCopy({ copies }, copy.node)"
            type="button"
            class="ac-icon-button"
            :aria-label="t('task.do.remove_copy', { node: nodeName(copy.node) })"
            :title="t('task.do.remove_copy', { node: nodeName(copy.node) })"
            @click="$emit('remove', copy.node)"
          >
            <Icon name="trash-2" />
          </button>
        </div>
        <span v-if="copy.progress" class="ac-bar"><i :style="{ width: copy.percent + '%' }"></i></span>
        <div v-if="copy.path">
          <bdi class="ac-mono ac-muted">{{ copy.path }}</bdi>
          <button
            type="button"
            class="ac-icon-button"
            :aria-label="t('files.copy_path')"
            :title="t('files.copy_path')"
            @click="$emit('copy', copy.path)"
          >
            <Icon name="copy" />
          </button>
        </div>
        <p v-if="copy.reason" :class="copy.tone === 'error' ? 'ac-danger' : 'ac-muted'">{{ copy.reason }}</p>
      </li>
    </ul>
  </section>
</template>

<script>
// Bars for a node's processor, memory and disks.
import { Icon, format, t } from "@/index.js";
import { largestFilesUrl } from "@/nodes/status_and_menu.js";

export default {
  components: { Icon },
  props: { node: Object },
  setup: () => ({ t, largestFilesUrl, size: format.size, percent: format.wholePercent }),
};
</script>

<template>
  <dl class="ac-bars">
    <dt>{{ t("node.cpu") }}</dt>
    <dd class="ac-bar"><i :style="{ width: node.cpu + '%' }"></i></dd>
    <dd>{{ node.offline ? "—" : percent(node.cpu) }}</dd>
    <dt>{{ t("node.memory") }}</dt>
    <dd class="ac-bar"><i :style="{ width: node.mem + '%' }"></i></dd>
    <dd>{{ node.offline ? "—" : percent(node.mem) }}</dd>
    <dt>{{ t("node.disk") }}</dt>
    <dd :class="'ac-bar ac-tone-' + node.tone"><i :style="{ width: 100 * node.diskUsed + '%' }"></i></dd>
    <dd :title="t('node.disk_title', { free: size(node.free || 0), total: size(node.disk || 0) })">
      {{ node.disk ? t("node.disk_free", { size: size(node.free) }) : "—" }}
    </dd>
    <template v-for="disk in node.disks" :key="disk.dir">
      <dt class="ac-disk-name" :title="disk.dir">{{ disk.dir }}</dt>
      <dd :class="'ac-bar ac-tone-' + disk.tone">
        <i :style="{ width: (disk.total ? 100 - (100 * disk.free) / disk.total : 0) + '%' }"></i>
      </dd>
      <dd v-if="disk.total" :title="t('node.disk_title', { free: size(disk.free), total: size(disk.total) })">
        {{ t("node.disk_free", { size: size(disk.free) }) }}
      </dd>
      <dd v-else>{{ disk.available ? "—" : t("node.disk_away") }}</dd>
    </template>
    <dt>{{ t("nav.tasks") }}</dt>
    <dd class="ac-bar"><i :style="{ width: 100 * node.storedShare + '%' }"></i></dd>
    <dd>
      <a class="ac-more-link" :href="largestFilesUrl(node.name)" :title="t('node.stored_title')">
        {{ size(node.stored || 0) }}<Icon name="chevron-right" />
      </a>
    </dd>
  </dl>
</template>

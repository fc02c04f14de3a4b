<script>
// How a group differs from its source (`change_rows` in presenters/groups.py).
import { format, t, translate } from "@/index.js";

export default {
  props: { rows: Array },
  methods: { t, translate, size: format.size, label: (row) => t(`folder.changes.${row.kind}`, { n: row.count }) },
};
</script>

<template>
  <div class="ac-changes">
    <template v-for="row in rows" :key="row.kind">
      <details v-if="row.paths.length" :open="['absent', 'blocking', 'changed', 'failed'].includes(row.kind)">
        <summary>
          {{ label(row) }} <small v-if="row.size" class="ac-muted ac-num">· {{ size(row.size) }}</small>
        </summary>
        <ul tabindex="0" :aria-label="label(row)">
          <li v-for="(path, i) in row.paths">
            <bdi>{{ path }}</bdi>{{ " "
            }}<small v-if="row.reasons" class="ac-muted">
              {{ translate(row.reasons[i]) }}
            </small>
          </li>
          <li v-if="row.count > row.paths.length">{{ t("more", { n: row.count - row.paths.length }) }}</li>
        </ul>
      </details>
      <p v-else class="ac-muted">{{ label(row) }}</p>
    </template>
  </div>
</template>

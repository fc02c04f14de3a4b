<script>
// The fields under "More options". A field is left out if these downloads have no use for it, unless it has a value.
import { state, t } from "@/index.js";
import FieldNote from "@/controls/FieldNote.vue";

const PRIORITIES = ["low", "normal", "high", "urgent"];

export default {
  components: { FieldNote },
  props: {
    values: Object,
    offered: Object, // which optional fields are useful; see `offered` in AddDownloads.vue
    limits: Object, // the kind of unit of each limit, by name; all but the first are only for torrents
    isFolder: Boolean,
  },
  data: () => ({ priorities: PRIORITIES }),
  computed: {
    nodes: () =>
      Object.values(state.nodes)
        .filter((node) => !node.drained_at_start)
        .sort((a, b) => a.name.localeCompare(b.name)),
    shownLimits: ({ limits, offered, values }) =>
      Object.keys(limits).filter((name, index) => index === 0 || offered.seeding || values[name]),
  },
  methods: {
    t,
    attributes: (name) => ({ name, autocomplete: "off", autocapitalize: "off", spellcheck: "false" }),
  },
};
</script>

<template>
  <div class="ac-field-pair">
    <label v-if="offered.name || values.name" class="ac-field ac-wide">
      <span>{{ t("add.group_name") }}</span>
      <input
        v-model="values.name"
        v-bind="attributes('name')"
        :placeholder="isFolder ? t('add.file_name_default') : ''"
      />
      <FieldNote name="name" :help="isFolder ? '' : t('add.group_name_help')" />
    </label>
    <label v-if="offered.out || values.out" class="ac-field">
      <span>{{ t("add.file_name") }}</span>
      <input v-model="values.out" v-bind="attributes('out')" :placeholder="t('add.file_name_default')" />
      <FieldNote name="out" />
    </label>
    <label v-if="offered.checksum || values.checksum" class="ac-field">
      <span>{{ t("add.checksum") }}</span>
      <input v-model="values.checksum" v-bind="attributes('checksum')" placeholder="sha-256=…" />
      <FieldNote name="checksum" />
    </label>
    <template v-if="offered.login">
      <label class="ac-field ac-new-row">
        <span>{{ t("task.trust.user") }}</span>
        <input v-model="values.user" v-bind="attributes('user')" />
        <FieldNote name="user" :help="values.user && t('add.login_help')" />
      </label>
      <label class="ac-field">
        <span>{{ t("task.trust.password") }}</span>
        <input v-model="values.password" name="password" type="password" autocomplete="new-password" />
      </label>
    </template>
    <label v-if="offered.nodes || values.node" class="ac-field">
      <span>{{ t("add.node") }}</span>
      <select v-model="values.node" v-bind="attributes('node')">
        <option value="">{{ t("add.any_node") }}</option>
        <option v-for="node in nodes" :key="node.id" :value="node.id">{{ node.name }}</option>
      </select>
      <FieldNote name="node" />
    </label>
    <label v-if="offered.nodes || values.copies" class="ac-field">
      <span>{{ t("add.copies") }}</span>
      <select v-model="values.copies" name="copies">
        <option value="">{{ t("save_to.any_copies") }}</option>
        <option v-for="n in nodes.length" :key="n" :value="n">{{ n }}</option>
        <option value="all">{{ t("save_to.all") }}</option>
      </select>
      <FieldNote name="copies" />
    </label>
    <label class="ac-field">
      <span>{{ t("task.priority") }}</span>
      <select v-model="values.priority" name="priority">
        <option v-for="priority in priorities" :key="priority" :value="priority">
          {{ t("priority." + priority) }}
        </option>
      </select>
    </label>
    <label class="ac-field">
      <span>{{ t("add.not_before") }}</span>
      <input v-model="values.not_before" v-bind="attributes('not_before')" type="datetime-local" />
      <FieldNote name="not_before" />
    </label>
    <label class="ac-field">
      <span>{{ t("add.tags") }}</span>
      <input v-model="values.tags" v-bind="attributes('tags')" placeholder="gpu=yes" />
      <FieldNote name="tags" />
    </label>
    <label class="ac-field">
      <span>{{ t("add.prefer") }}</span>
      <input v-model="values.prefer_tags" v-bind="attributes('prefer_tags')" placeholder="disk=ssd" />
      <FieldNote name="prefer_tags" />
    </label>
    <label v-for="name in shownLimits" :key="name" class="ac-field">
      <span>{{ t("option." + name) }}</span>
      <input v-model="values[name]" v-bind="attributes(name)" :placeholder="t('option.' + name + '.help')" />
      <FieldNote :name="name" :unit="limits[name]" :value="values[name]" />
    </label>
    <label class="ac-field">
      <span>{{ t("add.headers") }}</span>
      <textarea
        v-model="values.headers"
        v-bind="attributes('headers')"
        :rows="values.headers ? 3 : 1"
        placeholder="Cookie: …"
      ></textarea>
      <FieldNote name="headers" :help="values.headers && t('add.headers_help')" />
    </label>
    <label v-if="offered.trusted_hosts || values.trusted_hosts" class="ac-field ac-wide">
      <span>{{ t("task.trust.hosts") }}</span>
      <input v-model="values.trusted_hosts" v-bind="attributes('trusted-hosts')" />
      <FieldNote name="trusted-hosts" :help="t('add.trusted_hosts_help')" />
    </label>
  </div>
</template>

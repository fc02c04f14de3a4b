<script>
// One file on the page of a download. The slot has its size and state.
import { Icon, t } from "@/index.js";
import { isViewable } from "@/files/copies.js";
import { saveFiles } from "@/files/save.js";

export default {
  components: { Icon },
  // `link` is the file's URL, or empty if it can't be read. A file that is not `finished` can be played, but not saved.
  props: { path: String, link: String, finished: Boolean, error: String, icon: { default: "file-down" } },
  computed: {
    name: ({ path }) => path.split("/").at(-1),
    folder: ({ path }) => path.split("/").slice(0, -1).join("/"),
  },
  methods: { t, isViewable, saveFiles },
};
</script>

<template>
  <li class="ac-file">
    <Icon :name="icon" />
    <span class="ac-file-name" :title="path">
      <a v-if="link && finished" download :href="link" @click.prevent="saveFiles(link)"><bdi>{{ name }}</bdi></a>
      <bdi v-else>{{ name }}</bdi>
      <small class="ac-muted"><bdi>{{ folder }}</bdi></small>
      <small v-if="error" class="ac-danger">{{ error }}</small>
    </span>
    <a
      v-if="link && isViewable(path)"
      class="ac-icon-button"
      target="_blank"
      :href="link + '?inline=true'"
      :aria-label="t('files.open') + ': ' + path"
      :title="t('files.open')"
    >
      <Icon name="eye" />
    </a>
    <slot />
  </li>
</template>

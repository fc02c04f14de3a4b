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

<template>
  <dialog
    v-if="shown"
    ref="dialog"
    class="ac-dialog ac-shortcuts"
    :aria-label="t('shortcuts.title')"
    @close="shown = false"
    @pointerdown="closeIfOutside"
  >
    <header>
      <h2>{{ t('shortcuts.title') }}</h2>
      <button type="button" class="ac-icon-button" :aria-label="t('close')" @click="$refs.dialog.close()">
        <Icon name="x" />
      </button>
    </header>
    <template v-for="(shortcuts, group) in groups" :key="group">
      <h3>{{ t('shortcuts.' + group) }}</h3>
      <dl>
        <template v-for="(keys, name) in shortcuts" :key="name">
          <dt><kbd v-for="key in keys" :key="key">{{ key }}</kbd></dt>
          <dd>{{ t('shortcuts.' + name) }}</dd>
        </template>
      </dl>
    </template>
    <h3>{{ t('shortcuts.go') }}</h3>
    <dl>
      <template v-for="page in pages" :key="page.path">
        <dt>
          <kbd>g</kbd>
          <kbd>{{ page.shortcut }}</kbd>
        </dt>
        <dd>{{ t(page.key) }}</dd>
      </template>
    </dl>
  </dialog>
</template>

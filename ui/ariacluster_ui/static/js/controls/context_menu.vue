<template>
  <div
    role="menu"
    class="ac-menu-list ac-context"
    :aria-label="label"
    :style="position"
    @keydown="onKey"
    @contextmenu.prevent
  >
    <template v-for="item in items" :key="item.id">
      <hr v-if="item.separator">
      <button type="button" role="menuitem" tabindex="-1" :class="item.danger && 'ac-danger'" @click.stop="pick(item)">
        <Icon :name="item.icon" />{{ item.text }}<kbd v-if="item.key" class="ac-desktop-only">{{ item.key }}</kbd>
      </button>
    </template>
  </div>
</template>

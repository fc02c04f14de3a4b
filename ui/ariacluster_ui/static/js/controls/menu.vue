<template>
  <div class="ac-menu" @click.stop>
    <button
      ref="button"
      type="button"
      class="ac-icon-button"
      aria-haspopup="menu"
      :aria-expanded="shown ? 'true' : 'false'"
      :aria-label="label"
      @click="toggle"
    >
      <slot><Icon name="ellipsis-vertical" /></slot>
    </button>
    <div v-if="shown" ref="list" role="menu" class="ac-menu-list" :style="position" @keydown="onKey">
      <template v-for="item in items" :key="item.id">
        <hr v-if="item.separator">
        <a
          v-if="item.href"
          role="menuitem"
          tabindex="-1"
          :href="item.href"
          target="_blank"
          rel="noopener"
          @click="close()"
        >
          <Icon :name="item.icon" />{{ item.text }}
        </a>
        <button
          v-else
          type="button"
          role="menuitem"
          tabindex="-1"
          :class="item.danger && 'ac-danger'"
          :aria-disabled="item.disabled ? 'true' : null"
          :title="item.help"
          @click="pick(item)"
        >
          <Icon :name="item.icon" />{{ item.text }}
        </button>
      </template>
    </div>
  </div>
</template>

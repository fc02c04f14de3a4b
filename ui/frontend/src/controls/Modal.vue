<script>
// The frame of every dialog: a form with a heading. The browser keeps the focus inside. On a phone it slides in from below.
// It is open while it is mounted, and asks to be closed with `close`. Closing needs no server.
import { Icon, state, t } from "@/index.js";

export default {
  components: { Icon },
  props: {
    heading: String,
    // Whether closing would lose something, such as input or a secret that is shown once.
    // Then only its buttons and Escape close it, and the page doesn't switch to another node by itself.
    precious: Boolean,
  },
  emits: ["close", "submit"],
  mounted() {
    this.$el.showModal();
    state.modals.push(this);
  },
  beforeUnmount() {
    state.modals = state.modals.filter((modal) => modal.$el !== this.$el);
    this.$el.close(); // This gives the focus back.
  },
  methods: {
    t,
    closeIfOutside({ target, detail }) {
      // The second click of a double click lands beside the dialog that the first one has opened.
      if (target === this.$el && detail <= 1 && !this.precious) this.$emit("close");
    },
  },
};
</script>

<template>
  <dialog
    class="ac-dialog"
    :aria-label="heading"
    @cancel.self.prevent="$emit('close')"
    @close="$emit('close')"
    @mousedown="closeIfOutside"
  >
    <form method="dialog" @submit.prevent="$emit('submit')">
      <header>
        <h2>{{ heading }}</h2>
        <button type="button" class="ac-icon-button" :aria-label="t('close')" @click="$emit('close')">
          <Icon name="x" />
        </button>
      </header>
      <slot></slot>
    </form>
  </dialog>
</template>

<script>
// The nodes and browsers that wait to be allowed in, with a field for their code. A node that works alone next to
// another cluster shows its own code.
import { Icon, state, t } from "@/index.js";
import { formMixin } from "@/controls/form.js";
import Copyable from "@/controls/Copyable.vue";
import FormError from "@/controls/FormError.vue";

export default {
  mixins: [formMixin],
  components: { Copyable, FormError, Icon },
  emits: ["allow"],
  data: () => ({ code: "" }),
  computed: {
    busy: ({ submission }) => submission.busy,
    codes: () => state.summary.codes ?? { newcomers: [], count: 0 },
    // The field stays while the user needs it, even if the newcomer has left the list.
    showsField: ({ codes, code, busy }) => codes.count > 0 || code !== "" || busy,
    heading: ({ codes }) => (codes.count ? t("newcomers.title", { n: codes.count }) : t("newcomers.enter")),
    names: ({ codes }) => [...codes.newcomers, ...(codes.count > codes.newcomers.length ? ["…"] : [])].join(", "),
  },
  methods: {
    t,
    allow() {
      this.$emit("allow", this.code, this.submission, ({ error }) => error || (this.code = ""));
    },
  },
};
</script>

<template>
  <div v-if="showsField || codes.own_code" class="ac-newcomers">
    <section v-if="codes.own_code" class="ac-card ac-attention ac-tone-accent" :aria-label="t('newcomers.own_title')">
      <div>
        <span class="ac-icon-tile"><Icon name="merge" /></span>
        <span>
          <b>{{ t("newcomers.own_title") }}</b>
          <small>{{ t("newcomers.own_text", { nodes: codes.hosts.join(", ") }) }}</small>
          <small v-if="codes.has_losses">{{ t("allow.losses") }}</small>
        </span>
      </div>
      <Copyable :text="'ariacluster allow ' + codes.own_code" />
    </section>
    <section v-if="showsField" class="ac-card ac-attention ac-tone-accent" :aria-label="t('newcomers.enter')">
      <div>
        <span class="ac-icon-tile"><Icon name="log-in" /></span>
        <span>
          <b>{{ heading }}{{ names && ": " }}<bdi>{{ names }}</bdi></b>
          <small>{{ t("newcomers.help") }}</small>
        </span>
      </div>
      <form @submit.prevent="allow">
        <input
          v-model="code"
          class="ac-input"
          name="code"
          :aria-label="t('newcomers.code')"
          :placeholder="t('newcomers.code_format')"
          :readonly="busy"
          autocomplete="off"
          spellcheck="false"
          required
        />
        <button type="submit" class="ac-button ac-primary" :disabled="busy">{{ t("newcomers.allow") }}</button>
      </form>
      <p v-if="busy" class="ac-progress-note" role="status">
        <i class="ac-dot ac-dot-warn"></i>{{ t("newcomers.progress") }}
      </p>
      <FormError />
    </section>
  </div>
</template>

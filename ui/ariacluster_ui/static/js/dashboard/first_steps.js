// The three things to do first, while the cluster has no downloads.
import { Icon, onMessage, state, t, url } from "ariacluster";
import { Copyable } from "ariacluster/controls/copyable.js";

export default {
  components: { Copyable, Icon },
  emits: ["add", "invite", "load"],
  data: () => ({ state, rpcUrl: "" }),
  computed: {
    isShown: () => state.summary.tasks_total === 0,
    node: () => state.nodes[state.summary.node?.id],
  },
  mounted() {
    this.unsubscribe = onMessage("rpc_url", (message) => {
      this.rpcUrl = message.url;
    });
    this.$watch("isShown", (isShown) => isShown && this.$emit("load", null), { immediate: true });
  },
  unmounted() {
    this.unsubscribe();
  },
  methods: { t, url },
  template: `
<section v-if="isShown" class="ac-first-steps" :aria-label="t('first_steps.title')">
  <div class="ac-card"><h2><Icon name="download"/>{{ t('first_steps.download') }}</h2>
    <p>{{ t('first_steps.download_text') }}</p><Copyable :text="t('fastest.command')"/>
    <button type="button" class="ac-button ac-primary" @click="$emit('add')">{{ t('first_steps.download') }}</button></div>
  <div class="ac-card"><h2><Icon name="server"/>{{ t('add_machine.title') }}</h2>
    <p>{{ t('first_steps.machine_text') }}</p><Copyable text="pipx install ."/>
    <Copyable v-if="node && state.summary.mode === 'open'" :text="'ariacluster join ' + node.address"/>
    <button type="button" class="ac-button" @click="$emit('invite')">{{ t('add_machine.title') }}</button></div>
  <div class="ac-card"><h2><Icon name="puzzle"/>{{ t('nav.connect') }}</h2>
    <p>{{ t('first_steps.program_text') }}</p><Copyable v-if="rpcUrl" :text="rpcUrl"/>
    <a class="ac-button" :href="url('/connect')">{{ t('first_steps.program') }}</a></div>
  <p>{{ t('first_steps.guides') }} <a v-if="node" :href="node.api_url + '/docs'" target="_blank">{{ t('first_steps.api') }}</a></p>
</section>`,
};

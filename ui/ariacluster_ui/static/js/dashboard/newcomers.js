// The nodes and browsers that wait to be allowed in, with a field for their code. A node that works alone next to
// another cluster shows its own code.
import { Icon, onMessage, state, t } from "ariacluster";
import { Copyable } from "ariacluster/controls/copyable.js";
import template from "ariacluster/dashboard/newcomers.vue";

export default {
  components: { Copyable, Icon },
  props: { busy: Boolean, error: String },
  emits: ["allow"],
  data: () => ({ code: "" }),
  created() {
    this.unsubscribe = onMessage("code_allowed", () => (this.code = ""));
  },
  unmounted() {
    this.unsubscribe();
  },
  computed: {
    codes: () => state.summary.codes ?? { newcomers: [], count: 0 },
    // The field stays while the user needs it, even if the newcomer has left the list.
    showsField: ({ codes, code, busy }) => codes.count > 0 || code !== "" || busy,
    heading: ({ codes }) => (codes.count ? t("newcomers.title", { n: codes.count }) : t("newcomers.enter")),
    names: ({ codes }) => [...codes.newcomers, ...(codes.count > codes.newcomers.length ? ["…"] : [])].join(", "),
  },
  methods: { t },
  template,
};

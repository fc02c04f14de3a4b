// The downloads that can't go on without the user, or have lost their files: how many, why, and one action for all.
import { Icon, state, t, url } from "ariacluster";
import template from "ariacluster/dashboard/needs_attention.vue";

// The kinds of trouble that a retry doesn't help. The user has to decide about each of these downloads.
const NEED_DECISION = new Set(["held", "choice", "login"]);

export default {
  components: { Icon },
  emits: ["retry"],
  computed: {
    count: () => state.summary.needs_attention,
    kinds: () => Object.entries(state.summary.attention_by_kind),
    reasons: ({ kinds }) => kinds.map(([kind, n]) => t(`attention.kind.${kind}`, { n })).join(" · "),
    canRetry: ({ kinds }) => kinds.some(([kind]) => !NEED_DECISION.has(kind)),
  },
  methods: { t, url },
  template,
};

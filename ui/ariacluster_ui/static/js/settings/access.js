// The section of the settings about who can use the cluster: the lock, the password, and the tokens of programs.
// It also lists the remembered logins of download servers, which only a locked cluster has.
import { Icon, format, logOut, queryParams, setQuery, showToast, state, t, url } from "ariacluster";
import template from "ariacluster/settings/access.vue";

// The kinds of events after which the remembered logins may have changed.
const LOGIN_EVENTS = ["settings_changed", "login_refused"];

export default {
  components: { Icon },
  props: { tokens: Array, logins: Array },
  emits: ["load", "create", "revoke", "unlock", "renew", "retry", "forget"],
  computed: {
    mode: () => state.summary.mode,
    // This changes whenever the lists may be outdated.
    version: () =>
      `${state.summary.access_version} ${state.history.find((row) => LOGIN_EVENTS.includes(row.kind))?.seq}`,
  },
  watch: {
    version: {
      immediate: true,
      handler() {
        if (this.mode === "locked") this.$emit("load", null);
      },
    },
  },
  mounted() {
    if (!queryParams().has("saved")) return;
    showToast({ text: t("account.password_saved"), tone: "ok" });
    setQuery({ saved: null });
  },
  methods: {
    t,
    url,
    logOut,
    dateTime: format.dateTime,
    // The forms are not NiceGUI pages, so they need a full page load.
    // NiceGUI would intercept a plain link, and not find it.
    openForm: (path) => location.assign(url(path)),
  },
  template,
};

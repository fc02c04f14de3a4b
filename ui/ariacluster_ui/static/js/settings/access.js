// The section of the settings about who can use the cluster: the password, the browsers, and the tokens of programs.
// It also lists the remembered logins of download servers.
import { Icon, format, logOut, ownUrl, queryParams, setQuery, showToast, state, t, url } from "ariacluster";
import tokenListTemplate from "ariacluster/settings/token_list.vue";
import template from "ariacluster/settings/access.vue";

// The kinds of events after which the remembered logins may have changed.
const LOGIN_EVENTS = ["settings_changed", "login_refused"];

// The browsers or the programs that have access.
const TokenList = {
  components: { Icon },
  props: { tokens: Array, label: String },
  emits: ["revoke"],
  methods: { t, dateTime: format.dateTime },
  template: tokenListTemplate,
};

export default {
  components: { Icon, TokenList },
  props: { tokens: Array, logins: Array, hasLogin: Boolean },
  emits: ["load", "create", "revoke", "code", "phone", "unlock", "renew", "retry", "forget"],
  computed: {
    mode: () => state.summary.mode,
    browsers: ({ tokens }) => tokens.filter((token) => token.kind === "login"),
    programs: ({ tokens }) => tokens.filter((token) => token.kind !== "login"),
    // This changes whenever the lists may be outdated.
    version: () =>
      `${state.summary.access_version} ${state.history.find((row) => LOGIN_EVENTS.includes(row.kind))?.seq}`,
  },
  watch: {
    version: {
      immediate: true,
      handler() {
        if (this.mode) this.$emit("load", null);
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
    ownUrl,
    dateTime: format.dateTime,
    // The forms are not NiceGUI pages, so they need a full page load.
    // NiceGUI would intercept a plain link, and not find it.
    openForm: (path) => location.assign(url(path)),
  },
  template,
};

<script>
// The section of the settings about who can use the cluster: the password, the browsers, and the tokens of programs.
// It also lists the remembered logins of download servers.
import { Icon, format, logOut, ownUrl, queryParams, setQuery, showToast, state, t, url } from "@/index.js";
import TokenList from "@/settings/TokenList.vue";

// The kinds of events after which the remembered logins may have changed.
const LOGIN_EVENTS = ["settings_changed", "login_refused"];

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
};
</script>

<template>
  <div class="ac-settings">
    <template v-if="mode">
      <section class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="lock" />
          <h2>{{ t("account.title") }}</h2>
          <p>{{ t(mode === "locked" ? "settings.locked" : "settings.private") }}</p>
        </div>
        <div class="ac-access-actions">
          <button type="button" class="ac-button" @click="$emit('code')">
            <Icon name="log-in" />{{ t("newcomers.enter") }}
          </button>
          <template v-if="mode === 'locked'">
            <button type="button" class="ac-button" @click="openForm('/password')">
              <Icon name="pencil" />{{ t("account.change_password") }}
            </button>
            <button type="button" class="ac-button ac-danger" @click="$emit('unlock')">
              <Icon name="lock-open" />{{ t("account.unlock") }}
            </button>
          </template>
          <button v-else type="button" class="ac-button" @click="openForm('/lock')">
            <Icon name="lock" />{{ t("account.lock") }}
          </button>
        </div>
      </section>
      <section class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="monitor" />
          <h2>{{ t("browsers.title") }}</h2>
          <p>{{ t("browsers.text") }}</p>
        </div>
        <div class="ac-access-actions">
          <TokenList :tokens="browsers" :label="t('browsers.title')" @revoke="$emit('revoke', $event)" />
          <button type="button" class="ac-button" @click="$emit('phone', ownUrl())">
            <Icon name="smartphone" />{{ t("add_phone.title") }}
          </button>
          <button v-if="hasLogin" type="button" class="ac-button" @click="logOut">
            <Icon name="log-out" />{{ t("account.log_out") }}
          </button>
        </div>
      </section>
      <section class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="shield" />
          <h2>{{ t("token_list.title") }}</h2>
          <p>{{ t("token_list.text") }}</p>
        </div>
        <div class="ac-access-actions">
          <TokenList :tokens="programs" :label="t('token_list.title')" @revoke="$emit('revoke', $event)" />
          <button type="button" class="ac-button" @click="$emit('create')">
            <Icon name="plus" />{{ t("token_list.create") }}
          </button>
        </div>
      </section>
      <section class="ac-card ac-section" name="logins" tabindex="-1">
        <div class="ac-section-head">
          <Icon name="log-in" />
          <h2>{{ t("set.logins") }}</h2>
          <p>{{ t("logins.text") }}</p>
        </div>
        <div class="ac-access-actions">
          <ul v-if="logins.length" class="ac-entries ac-logins" :aria-label="t('set.logins')">
            <li v-for="login in logins" :key="login.server">
              <span>
                <b><bdi>{{ login.server }}</bdi></b>
                <small v-if="login.refused_link" class="ac-danger">
                  {{ t("logins.refused_for", { link: login.refused_link }) }}
                </small>
                <small v-else class="ac-muted">
                  {{ login.header || t("task.trust.password") }} · {{ dateTime(login.saved) }}
                </small>
              </span>
              <template v-if="login.refused_link">
                <button type="button" class="ac-button ac-primary" @click="$emit('renew', login.server)">
                  {{ t("logins.renew") }}
                </button>
                <button type="button" class="ac-button" @click="$emit('retry', login.server)">
                  {{ t("task.do.retry") }}
                </button>
              </template>
              <button
                type="button"
                class="ac-icon-button"
                :title="t('logins.forget')"
                :aria-label="t('logins.forget_name', { server: login.server })"
                @click="$emit('forget', login.server)"
              >
                <Icon name="trash-2" />
              </button>
            </li>
          </ul>
          <p v-else class="ac-muted">{{ t("logins.none") }}</p>
        </div>
      </section>
    </template>
  </div>
</template>

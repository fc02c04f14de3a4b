<script>
// The section "Connect a program": the values to enter in an aria2 client, named and ordered as in that client's own
// form, and the commands for programs that load models. The section is open while the URL has the parameter `program`.
import { Icon, canNotify, onMessage, queryParams, setQuery, state, t, url } from "@/index.js";
import ValueList from "@/settings/ValueList.vue";

const MODEL_PROGRAMS = ["hub", "llama", "ollama"];
const PROGRAMS = ["sonarr", "ariang", "extension", ...MODEL_PROGRAMS, "other"];
const MODEL = "ORG/NAME:Q4_K_M";
const ROOT = "/downloads"; // the path under which aria2 clients see the download folder of any node

// A bookmark that opens this web app's dialog for new downloads, with the address of the page that the user is on.
const BOOKMARKLET = `javascript:void open("${location.origin}${url("/?add=")}"+encodeURIComponent(location.href))`;

const row = (name, value, help) => ({ label: t(`connect.field.${name}`), value: String(value), help });
const choice = (name, text) => ({ label: t(`connect.field.${name}`), text });
const names = (nodes) => nodes.join(", ");
const isIpv6 = (host) => host.includes(":");

function setVariable(name, value) {
  const isPowerShell = navigator.userAgent.includes("Windows");
  return isPowerShell ? `$env:${name} = '${value}'` : `export ${name}=${value}`;
}

// Return the rows for llama.cpp and for Ollama. Neither accepts an IPv6 address, so they get the node's name instead.
function ggufRows({ host, api_port: port, https, node, local_only: isLocalOnly }) {
  const name = isLocalOnly ? "localhost" : node.name;
  const server = `${isIpv6(host) ? name : host}:${port}`;
  const hostHelp = isIpv6(host) ? t("connect.no_ipv6", { name }) : "";
  return {
    llama: [
      row("hub_endpoint", setVariable("MODEL_ENDPOINT", `${https ? "https" : "http"}://${server}/hf`), hostHelp),
      row("start", `llama-server -hf ${MODEL}`),
    ],
    ollama: [
      row("pull", `ollama pull ${https ? "" : "--insecure "}${server}/${MODEL}`, hostHelp),
      row("short_name", `ollama cp ${server}/${MODEL} NAME`, t("connect.short_name_help")),
    ],
  };
}

export default {
  components: { Icon, ValueList },
  emits: ["load", "opened", "seeding", "token"],
  data: () => ({ setup: null, limits: {}, programs: PROGRAMS, bookmarklet: BOOKMARKLET, canNotify }),
  created() {
    this.subscriptions = [onMessage("client_setup", this.show), onMessage("settings_saved", this.load)];
  },
  mounted() {
    this.load();
  },
  unmounted() {
    for (const unsubscribe of this.subscriptions) unsubscribe();
  },
  watch: { version: "load", isOpen: "load" },
  computed: {
    version: () => [state.summary.connected, state.summary.node?.id, state.summary.access_version].join(),
    isOpen: () => queryParams().has("program"),
    isOtherNode: ({ setup }) => setup.node.id !== state.summary.node?.id,
    program: () => PROGRAMS.find((name) => name === queryParams().get("program")) || PROGRAMS[0],
    loadsModels: ({ program }) => MODEL_PROGRAMS.includes(program),
    needsPublicMirror({ program, setup }) {
      const sendsNoToken = program === "llama" || program === "ollama";
      const isOnlyLocalUser = setup.local_only && this.trustsLocalUser;
      return sendsNoToken && !setup.public_mirror && !isOnlyLocalUser;
    },
    trustsLocalUser: () => state.summary.mode !== "locked",
    connection() {
      const { host, port, api_port: apiPort, https, secret: kind } = this.setup;
      const urlHost = isIpv6(host) ? `[${host}]` : host;
      const address = (scheme, path, at = port) => `${scheme}${https ? "s" : ""}://${urlHost}:${at}${path}`;
      const adminHelp = this.program === "ariang" ? t("connect.admin_token") : "";
      const rpcSecretHelp = kind === "rpc_secret" && !this.loadsModels ? t("connect.rpc_secret") : "";
      const secret = { ...choice("secret"), token: true, help: `${adminHelp} ${rpcSecretHelp}`.trim() };
      const jsonRpc = row("json_url", address("http", "/jsonrpc"));
      const hub = [
        row("hub_endpoint", setVariable("HF_ENDPOINT", address("http", "/hf", apiPort))),
        row("hub_token", setVariable("HF_TOKEN", ""), t("connect.hub_token")),
        secret,
      ];
      return {
        sonarr: [
          row("host", host),
          row("port", port),
          row("xml_path", "/rpc"),
          choice("ssl", t(https ? "connect.on" : "connect.off")),
          secret,
          row("directory", `${ROOT}/tv`, t("connect.directory_help", { path: `${ROOT}/movies` })),
        ],
        ariang: [
          row("host", urlHost),
          row("port", port),
          row("path", "jsonrpc"),
          choice("protocol", t(https ? "connect.wss" : "connect.ws")),
          secret,
        ],
        extension: [jsonRpc, secret],
        hub,
        ...ggufRows(this.setup),
        other: [jsonRpc, row("ws_url", address("ws", "/jsonrpc")), row("xml_url", address("http", "/rpc")), secret],
      }[this.program];
    },
    // The host in the browser's address bar, if the node has reported another one. It is offered as an alternative,
    // because a node in a container doesn't know the address at which its ports are published.
    otherHost({ setup, isOtherNode }) {
      if (isOtherNode) return "";
      const host = location.hostname.replace(/[[\]]/g, "");
      return [setup.host, "localhost", "127.0.0.1", "::1"].includes(host) ? "" : host;
    },
    // What a program of the node's own user on its machine needs; empty if it is the same as for any other program.
    localHelp({ setup, program, loadsModels, trustsLocalUser }) {
      const needsRpcSecret = setup.secret === "rpc_secret" && !loadsModels;
      if (!trustsLocalUser || needsRpcSecret) return "";
      const help = t("connect.localhost", { node: setup.node.name });
      return program === "hub" ? `${help} ${t("connect.own_token")}` : help;
    },
    readsFiles: ({ program }) => program === "sonarr" || program === "other",
    filesIntro({ program, readsFiles }) {
      if (program === "sonarr") return t("connect.files.mapping");
      return t(readsFiles ? "connect.files.folder" : "connect.files.text");
    },
    pathsHelp({ program }) {
      if (program === "sonarr") return t("connect.mapping_help");
      return t("connect.alias_help", { setting: t("set.path_aliases") });
    },
    paths() {
      const { host, folders, path_aliases: aliases } = this.setup;
      const places = [
        ...folders.map(({ path, nodes }) => [path, t("connect.on_nodes", { nodes: names(nodes) })]),
        ...(this.readsFiles ? aliases : []).map((path) => [path, t("connect.alias")]),
      ];
      if (this.program !== "sonarr") return places.map(([path, help]) => row("folder", path, help));
      const local = places.map(([path, help]) => row("local_path", path.replace(/\/?$/, "/"), help));
      return [row("host", host), row("remote_path", `${ROOT}/`), ...local];
    },
    seeding() {
      if (Number(this.setup.seeding["seed-time"]) === 0) return [];
      return Object.entries(this.limits)
        .filter(([, text]) => text)
        .map(([name, text]) => ({
          label: t(`option.${name}`),
          text: Number(text) === 0 ? t("connect.no_limit") : text,
        }));
    },
  },
  methods: {
    t,
    setQuery,
    load() {
      if (this.isOpen && state.summary.connected) this.$emit("load", null);
    },
    async show({ setup, limits }) {
      const isFirst = !this.setup;
      Object.assign(this, { setup, limits });
      await this.$nextTick();
      if (!isFirst) return;
      this.$el.scrollIntoView({ block: "start" });
      this.$emit("opened", null);
    },
    addMagnets() {
      navigator.registerProtocolHandler("magnet", `${location.origin}${url("/?add=%s")}`);
    },
  },
};
</script>

<template>
  <details
    class="ac-sections ac-connect"
    :open="isOpen"
    @toggle="setQuery({ program: $event.target.open ? program : null })"
  >
    <summary name="programs" class="ac-card ac-section-head">
      <Icon name="chevron-right" />
      <b>{{ t("connect.title") }}</b>
      <span>{{ t("connect.programs_text") }}</span>
    </summary>
    <div class="ac-filters" role="group" :aria-label="t('connect.program')">
      <button
        v-for="name in programs"
        :key="name"
        type="button"
        class="ac-filter"
        :aria-pressed="name === program ? 'true' : 'false'"
        @click="setQuery({ program: name })"
      >
        {{ t("connect.program." + name) }}
      </button>
    </div>
    <p v-if="loadsModels" class="ac-muted">{{ t("connect.hub_intro") }}</p>
    <div v-if="!setup" class="ac-skeleton"></div>
    <template v-else>
      <section v-if="program === 'extension'" class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="puzzle" />
          <h2>{{ t("browser.title") }}</h2>
          <p>{{ t("browser.text") }}</p>
        </div>
        <div class="ac-section-fields">
          <p class="ac-field">
            <a class="ac-button" :href="bookmarklet" @click.prevent>
              <Icon name="download" />{{ t("browser.bookmarklet") }} </a
            >{{ " " }}<small>{{ t("browser.bookmarklet_help") }}</small>
          </p>
          <p class="ac-field">
            <button type="button" class="ac-button" :disabled="!canNotify" @click="addMagnets">
              <Icon name="magnet" />{{ t("browser.magnets") }}
            </button>
            <small>{{ t("browser.magnets_help") }}</small>
          </p>
        </div>
      </section>
      <section class="ac-card ac-section" :aria-label="t('connect.connection')">
        <div class="ac-section-head">
          <Icon name="link" />
          <h2>{{ t("connect.connection") }}</h2>
          <p>{{ t("connect.where." + program) }}</p>
        </div>
        <div class="ac-connect-body">
          <p v-if="setup.local_only" class="ac-warning">{{ t("connect.local_only", { node: setup.node.name }) }}</p>
          <p v-else-if="setup.sleeps" class="ac-warning">{{ t("connect.sleeps", { node: setup.node.name }) }}</p>
          <p v-else-if="isOtherNode" class="ac-muted">{{ t("connect.always_on", { node: setup.node.name }) }}</p>
          <p v-if="needsPublicMirror" class="ac-warning">
            {{ t("connect.needs_public_mirror", { setting: t("set.public_mirror") }) }}
            <button type="button" class="ac-text-button" @click="setQuery({ focus: 'public_mirror' })">
              {{ t("problem.setting") }}
            </button>
          </p>
          <ValueList :rows="connection" @token="$emit('token', program === 'other' ? '' : program)" />
          <small v-if="localHelp" class="ac-muted">{{ localHelp }}</small>
          <small v-if="otherHost" class="ac-muted">{{ t("connect.other_host", { host: otherHost }) }}</small>
        </div>
      </section>
      <section v-if="!loadsModels" class="ac-card ac-section" :aria-label="t('connect.files')">
        <div class="ac-section-head">
          <Icon name="folder" />
          <h2>{{ t("connect.files") }}</h2>
          <p>{{ filesIntro }}</p>
        </div>
        <div class="ac-connect-body">
          <p v-if="setup.scattered" class="ac-warning">
            <b>{{ t("connect.scattered") }}</b> {{ t("connect.scattered_text", { setting: t("set.deliver_to") }) }}
            <button type="button" class="ac-text-button" @click="setQuery({ focus: 'deliver_to' })">
              {{ t("problem.setting") }}
            </button>
          </p>
          <ValueList :rows="paths" />
          <small v-if="readsFiles" class="ac-muted">
            {{ pathsHelp }}
            <button
              v-if="program !== 'sonarr'"
              type="button"
              class="ac-text-button"
              @click="setQuery({ focus: 'path_aliases' })"
            >
              {{ t("problem.setting") }}
            </button>
          </small>
        </div>
      </section>
      <section v-if="!loadsModels" class="ac-card ac-section" :aria-label="t('connect.seeding')">
        <div class="ac-section-head">
          <Icon name="arrow-up" />
          <h2>{{ t("connect.seeding") }}</h2>
          <p>{{ t("connect.seeding.text") }}</p>
        </div>
        <div class="ac-connect-body">
          <ValueList v-if="seeding.length" :rows="seeding" />
          <p v-else>{{ t("connect.seeding.off") }}</p>
          <button type="button" class="ac-button" @click="$emit('seeding')">
            <Icon name="pencil" />{{ t("connect.seeding.edit") }}
          </button>
        </div>
      </section>
    </template>
  </details>
</template>

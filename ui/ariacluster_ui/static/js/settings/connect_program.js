// The section "Connect a program": the values to enter in an aria2 client, named and ordered as in that client's own
// form, and the commands for programs that load models. The section is open while the URL has the parameter `program`.
import { Icon, canNotify, onMessage, queryParams, setQuery, state, t, url } from "ariacluster";
import { copyAndConfirm } from "ariacluster/controls/copyable.js";
import valueListTemplate from "ariacluster/settings/value_list.vue";
import template from "ariacluster/settings/connect_program.vue";

const MODEL_PROGRAMS = ["hub", "llama", "ollama"];
const PROGRAMS = ["sonarr", "ariang", "extension", ...MODEL_PROGRAMS, "other"];
const MODEL = "ORG/NAME:Q4_K_M";
const ROOT = "/downloads"; // the path under which aria2 clients see the download folder of any node

// A bookmark that opens this web app's dialog for new downloads, with the address of the page that the user is on.
const BOOKMARKLET = `javascript:void open("${location.origin}${url("/?add=")}"+encodeURIComponent(location.href))`;

// A list of labeled values. Each row has a `label` and maybe a `help`, and one of these: a `value` to copy, a `text` to
// read, or `token` for a button that creates a token.
const ValueList = {
  components: { Icon },
  props: { rows: Array },
  emits: ["token"],
  methods: { t, copyAndConfirm },
  template: valueListTemplate,
};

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
  template,
};

// Texts in the language that the server chose for this browser (ariacluster_ui/i18n.py).
import { prefix } from "@/browser/url.js";

const { language, languages, texts } = window.AC_I18N;
const COOKIE = "ariacluster_language";
const MAX_LISTED = 4; // A longer list of values is cut: "a, b, c and 5 more".
const PLACEHOLDER = /\{(\w+)(?::(\w+))?\}/g;
const MESSAGE = /^([a-z_]+(?:\.[a-z0-9_]+)+)(?: (\{.*\}))?$/s;

export { language, languages };
export const locale = texts["language.locale"];

const numberFormat = new Intl.NumberFormat(locale);
const listFormat = new Intl.ListFormat(locale);
const choiceFormat = new Intl.ListFormat(locale, { type: "disjunction" });

export const formatNumber = (n) => numberFormat.format(n ?? 0);

// Return the text of `key` with its placeholders replaced by the values. ariacluster/messages.py explains placeholders.
export function t(key, values = {}) {
  const text = (values.n === 1 && texts[`${key}.one`]) || texts[key] || key;
  return text.replaceAll("`", "").replace(PLACEHOLDER, (_, name, kind) => formatValue(values[name] ?? "…", kind));
}

// A message has a shorter text, `web.CODE`, if it names a command or values that the web app shows by itself.
const tellMessage = (code, values) => t(`web.${code}` in texts ? `web.${code}` : code, values);

// Turn a node's message, which is a code with values, into a sentence. Any other text is returned as it is.
export function translate(message) {
  const [, code, values] = MESSAGE.exec(message) || [];
  return code in texts ? tellMessage(code, JSON.parse(values || "{}")) : message;
}

// Translate a message that is the value of a placeholder in another message.
const nested = (message) => (message?.code ? tellMessage(message.code, message.values) : translate(String(message)));
// Translate a nested message without its final period, so that it can be part of a sentence.
const clause = (message) => nested(message).replace(/[. ]+$/, "");

// Format the value of a placeholder. `kind` is the part after the colon in `{name:kind}`.
function formatValue(value, kind) {
  if (kind === "size") return String(value).replace(".", texts["language.decimal"]);
  if (kind === "text") return nested(value);
  if (kind === "clause") return clause(value);
  if (kind === "clauses") return [value].flat().map(clause).join("; ");
  if (kind === "phrases") return [value].flat().map(clause).join(", ");
  if (kind === "state") return choiceFormat.format([value].flat().map((state) => t(`task_state.${state}`)));
  if (typeof value === "number") return formatNumber(value);
  if (!Array.isArray(value)) return String(value);
  if (value.length <= MAX_LISTED) return listFormat.format(value);
  const shown = value.slice(0, MAX_LISTED - 1);
  return listFormat.format([...shown, t("more", { n: value.length - shown.length })]);
}

// The language that the user chose on the settings page. It is empty if the page follows the browser's language.
export const chosenLanguage = document.cookie.includes(`${COOKIE}=${language}`) ? language : "";

export function chooseLanguage(code) {
  document.cookie = `${COOKIE}=${code}; path=${prefix || "/"}; max-age=${code ? 31536000 : 0}; samesite=lax`;
  void document.cookie; // Reading waits until the cookie is stored. Otherwise the reload could lack it.
  location.reload();
}

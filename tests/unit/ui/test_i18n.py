"""Texts of the web app and messages of the nodes: every language has them all, every one is used, none is hard-coded."""

import ast
import json
import re
from collections import Counter
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

import ariacluster
import ariacluster_node
from ariacluster import node_settings
from ariacluster.domain import errors
from ariacluster.domain.aria2_options import OPTIONS
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import SETTINGS
from ariacluster.messages import choose_language, message, message_or_text, split, to_text
from ariacluster_ui import i18n
from ariacluster_ui.i18n import TEXTS, language, t

PACKAGE = Path(i18n.__file__).parent
PYTHON = sorted(PACKAGE.rglob("*.py"))
NODE = [path for package in (ariacluster, ariacluster_node) for path in Path(package.__path__[0]).rglob("*.py")]
"""Modules that make messages for users."""
SOURCES = Path(__file__).parents[3] / "ui" / "frontend" / "src"
TEMPLATES = sorted(SOURCES.rglob("*.vue"))
SCRIPTS = sorted([*SOURCES.rglob("*.js"), *TEMPLATES, *PACKAGE.glob("static/html/*.html")])
ENGLISH = TEXTS["en"]
ERRORS = {"NotReached"} | {name for name, cls in vars(errors).items() if isinstance(cls, type)}
ERRORS_WITH_CODES = (ERRORS | {"Refusal", "LineError", "_invalid"}) - {"StartFailed", "ConfigError", "FatalError"}

KEY = r"[a-z0-9_]+(?:\.[\w-]+)+"
NOT_TRANSLATED = {"Aria Cluster", "ariacluster up", "ariacluster doctor", "ariacluster --help", "aria2"}
EXAMPLES = {"gpu=yes", "disk=ssd", "isos/debian", "sha-256=…", "Cookie: …", "mirror.example.org", "4", "https://…"}
"""Placeholders that are the same in every language."""


def keys_in_code(paths: list[Path]) -> tuple[set[str], set[str]]:
    """Return the keys that the code contains, and the beginnings of those that it puts together."""
    text = "\n".join(path.read_text() for path in paths)
    whole = set(re.findall(rf"""["'`]({KEY})["'`]""", text)) | set(re.findall(r"""\bt\(\s*["'](\w+)["']""", text))
    beginnings = set(re.findall(r"""["'`]([a-z_]+\.(?:[a-z_]+\.)?)(?:["'] \+|\$?\{)""", text))
    return whole, beginnings | {f"{key}." for key in re.findall(rf"""\bkey(?:, n)? = f"({KEY})\.\{{action""", text)}


def placeholders(text: str) -> set[str]:
    return set(re.findall(r"\{(\w+(?::\w+)?)\}", text))


def test_german_is_available() -> None:
    assert {"de", "en"} <= TEXTS.keys()


@pytest.mark.parametrize("code", TEXTS)
def test_no_key_is_defined_twice(code: str) -> None:
    """JSON parsers silently keep the last text."""
    pairs = json.loads(Path(ariacluster.__path__[0], "lang", f"{code}.json").read_bytes(), object_pairs_hook=list)
    assert [key for key, count in Counter(key for key, _ in pairs).items() if count > 1] == []


@pytest.mark.parametrize("code", TEXTS)
def test_every_language_has_all_texts(code: str) -> None:
    """Another language may need a singular where English does not, and the other way round."""
    texts = TEXTS[code]
    assert {key for key in texts.keys() ^ ENGLISH.keys() if not key.endswith(".one")} == set()
    assert {key for key in texts if key.endswith(".one") and key.removesuffix(".one") not in texts} == set()
    assert {key for key, text in texts.items() if not text} == set()


@pytest.mark.parametrize("code", TEXTS)
def test_every_language_has_the_same_placeholders(code: str) -> None:
    """A singular may leave out the number."""
    texts = TEXTS[code]
    different = {
        key: placeholders(texts[key]) ^ placeholders(ENGLISH.get(key, ENGLISH[key.removesuffix(".one")]))
        for key in texts
    }
    assert {key for key, names in different.items() if names - ({"n"} if key.endswith(".one") else set())} == set()


ABOUT_VOTERS = ("map.voter", "map.may_fail_help")
KEYS_AND_OPTIONS = "|".join(name for name in [*SETTINGS, *OPTIONS] if re.search("[-_]", name))
INTERNAL_WORDS = {
    r"vot(es?|ers?|ing)": ABOUT_VOTERS,
    r"raft|term|quorum|majority|learners?|snapshots?|log entry|(in|to|with) the log(?! of)": (),
    r"amtszeit|mehrheit|stimmen?|stimm(be)?recht\w*|log-eintrag": (),
    r"gid|control file|staging|scheduler|released from": (),
    r"aria2c?": ("connect.", "token_list.", "account.rpc_options", "input.unknown_option"),
    f"(?-i:{KEYS_AND_OPTIONS})": ("option_refused.", "failure.login_host", "failure.announced_checksum"),
}
"""Words of the implementation, each with the texts that may have them: the map, which shows who votes, those about
aria2's clients, and those that say which option to type."""

OTHER_NOUNS = re.compile(
    r"\b(tasks?|jobs?|groups?|members?|workers?|voters?|witness(es)?|computers?)\b"
    r"|aufgabe|auftr[aä]g|gruppe|mitglied|\bzeuge|maschine",
    re.IGNORECASE,
)
"""Users read only download, folder and node, and machine for the computer that a node runs on."""


@pytest.mark.parametrize("code", TEXTS)
def test_texts_have_no_internal_words(code: str) -> None:
    prose = {key: re.sub(r"\{.*?\}|`ariacluster .*?`|--[\w-]+", "", text) for key, text in TEXTS[code].items()}
    assert not {
        key: found[0]
        for words, exceptions in INTERNAL_WORDS.items()
        for key, text in prose.items()
        if not key.startswith(exceptions) and (found := re.search(rf"\b({words})\b", text, re.IGNORECASE))
    }


def test_texts_and_settings_have_one_noun_for_each_thing() -> None:
    texts = [text for code in TEXTS for key, text in TEXTS[code].items() if not key.startswith(ABOUT_VOTERS)]
    texts += [setting.help for setting in SETTINGS.values()]
    texts += map(node_settings.description, node_settings.FIELDS)
    texts += [error.title for error in vars(errors).values() if isinstance(error, type) and hasattr(error, "title")]
    assert [text for text in texts if OTHER_NOUNS.search(re.sub(r"\{.*?\}|`.*?`", "", text))] == []


def test_every_text_is_used() -> None:
    whole, beginnings = keys_in_code([*PYTHON, *SCRIPTS, *NODE])
    unused = {key for key in ENGLISH if key not in whole and not key.startswith(tuple(beginnings))}
    assert {key for key in unused if key.removesuffix(".one") not in whole} == set()


def test_texts_for_the_web_app_leave_out_a_command_or_values() -> None:
    replaced = {key.removeprefix("web."): text for key, text in ENGLISH.items() if key.startswith("web.")}
    assert replaced
    for key, text in replaced.items():
        assert "`ariacluster" in ENGLISH[key] or placeholders(text) < placeholders(ENGLISH[key])
        assert "`" not in text
        assert placeholders(text) <= placeholders(ENGLISH[key])


def test_every_key_in_the_code_exists() -> None:
    text = "\n".join(path.read_text() for path in [*PYTHON, *SCRIPTS])
    called = set(re.findall(r"""\bt\(\s*["']([\w.-]+\w)["']\s*[,)]""", text))
    assert called - ENGLISH.keys() == set()
    _, beginnings = keys_in_code([*PYTHON, *SCRIPTS])
    assert {beginning for beginning in beginnings if not any(key.startswith(beginning) for key in ENGLISH)} == set()


def check_values(path: Path, call: ast.Call, called: str) -> None:
    """Check that a call of `message` or of an error has an existing code, and all its values."""
    if call.args and isinstance(call.args[0], ast.Constant):
        code = str(call.args[0].value)
        given = {keyword.arg for keyword in call.keywords} - ({"field", "task"} if called in ERRORS else set())
        if called == "message" or (called in ERRORS and " " not in code) or (given and code in ENGLISH):
            assert {name.partition(":")[0] for name in placeholders(ENGLISH[code])} <= given, (path.name, code)


def check_error(path: Path, call: ast.Call, called: str) -> None:
    """See `AriaClusterError`: neither an English sentence nor a nested call of `message` or `t`."""
    if called in ERRORS_WITH_CODES and not re.search(r"/(cli/|doctor/|node_settings\.py)", str(path)):
        strings = "\n".join(str(part.value) for part in ast.walk(call) if isinstance(part, ast.Constant))
        assert not re.search("[a-z]{2} | [a-z]{2}", strings), (path.name, call.lineno)
        assert called not in ERRORS or not ast.unparse(call.args[0]).startswith(("message(", "t(")), path.name


@pytest.mark.medium
def test_messages_and_errors_in_the_code_have_an_existing_code_and_its_values() -> None:
    shown = keys_in_code([*PYTHON, *SCRIPTS])[0]
    groups = {key.partition(".")[0] for key in ENGLISH} - {key.partition(".")[0] for key in shown}
    for path in [*NODE, *PYTHON]:
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call):
                called = getattr(node.func, "id", "")
                check_values(path, node, called)
                check_error(path, node, called)
            elif isinstance(node, ast.Constant) and re.fullmatch(r"[a-z_]+\.[a-z0-9_]+", str(node.value)):
                assert str(node.value).partition(".")[0] not in groups or node.value in ENGLISH, (path.name, node.value)


def test_every_kind_of_event_has_a_text() -> None:
    assert {f"event.{kind}" for kind in Kind} <= ENGLISH.keys()


def test_every_setting_has_a_label_and_a_place_in_the_form() -> None:
    assert {f"set.{name}" for name in SETTINGS} <= ENGLISH.keys()
    assert SETTINGS.keys() <= set(re.findall(r"\w+", (SOURCES / "settings/SettingsForm.vue").read_text()))


class VisibleText(HTMLParser):
    """The texts and attributes of a template that a user reads or hears, without the expressions of Vue."""

    def __init__(self, template: str) -> None:
        super().__init__()
        self.found: set[str] = set()
        self.feed(re.sub(r"\{\{.*?\}\}", "", template, flags=re.DOTALL))

    def handle_data(self, data: str) -> None:
        self.found |= {line.strip() for line in data.splitlines() if re.search("[a-zA-Z]{2}", line)}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.found |= {value or "" for name, value in attrs if name in ("title", "placeholder", "aria-label", "alt")}


@pytest.mark.parametrize("template", TEMPLATES, ids=lambda path: path.name)
def test_no_text_is_hard_coded_in_a_component(template: Path) -> None:
    assert VisibleText(template.read_text().partition("</script>")[2]).found - NOT_TRANSLATED - EXAMPLES == set()


def is_internal(node: ast.AST) -> bool:
    """Return whether no user sees the strings in it: docstrings, log messages, regular expressions."""
    if isinstance(node, ast.Expr):
        return isinstance(node.value, ast.Constant)
    function = node.func if isinstance(node, ast.Call) else None
    owner = function.value if isinstance(function, ast.Attribute) else None
    return isinstance(owner, ast.Name) and owner.id in ("log", "re")


def sentences(path: Path) -> set[str]:
    """Return the strings of a module that look like text for users."""
    tree = ast.parse(path.read_text())
    internal = {id(inner) for node in ast.walk(tree) if is_internal(node) for inner in ast.walk(node)}
    strings = [node for node in ast.walk(tree) if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    found = {str(node.value) for node in strings if id(node) not in internal}
    return {text for text in found if re.search(r"[a-zA-Z]{2} [a-zA-Z]{2}", text)}


@pytest.mark.parametrize(
    "path", [path for path in PYTHON if path.name != "main.py"], ids=lambda path: str(path.relative_to(PACKAGE))
)
@pytest.mark.medium
def test_no_text_is_hard_coded_in_a_module(path: Path) -> None:
    """`main.py` writes only to the node's log, which is English."""
    found = sentences(path)
    allowed = {"Aria Cluster", "ariacluster ui", "remove downloads", "stop watching", "unknown language\n"}
    markup = {text for text in found if "<" in text or "(() =>" in text or "window." in text}
    assert found - allowed - markup == set()


class TestMessages:
    def test_value_may_be_a_path_that_is_not_utf8(self) -> None:
        assert to_text(message("request.path", path=Path("/a\udcff"))) == "Unknown path /a?."

    def test_messages_may_contain_others(self) -> None:
        nodes = [message("waiting.available", node=node, size="1.2 TB") for node in ("nas", "pi")]
        waiting = message("waiting.disk", size="2 TB", nodes=nodes)
        assert ": nas has 1.2 TB available; pi has 1.2 TB available." in to_text(waiting)
        assert to_text(waiting, "de").count("1,2 TB") == 2

    def test_api_has_nested_messages_as_objects(self) -> None:
        chosen = message("placement.chosen", node="copy.last", reasons=[message("placement.disk", other="pi"), "x"])
        code, values = split(chosen)
        assert values == {
            "node": "copy.last",
            "reasons": [{"code": "placement.disk", "values": {"other": "pi"}}, "x"],
        }
        assert to_text(message_or_text(code, values, ""), "de") == to_text(chosen, "de")

    @pytest.mark.parametrize("text", ["Disk failure.", "no.such_code", "refused.no_task {", "waiting.busy  ", ""])
    def test_other_texts_stay_as_they_are(self, text: str) -> None:
        assert to_text(text, "de") == text

    def test_missing_or_wrong_values_do_no_harm(self) -> None:
        assert to_text("released.pinned") == "The download is pinned to …."
        assert to_text('waiting.unavailable {"reasons":7}') == "No node can run this download: 7."


class TestT:
    def test_number_chooses_singular_or_plural(self) -> None:
        assert t("node.left", n=1) == "1 download left"
        assert t("node.left", n=1200) == "1,200 downloads left"

    def test_language_of_the_request_is_used(self) -> None:
        token = language.set("de")
        try:
            assert t("node.left", n=1200) == "noch 1.200 Downloads"
        finally:
            language.reset(token)


@pytest.mark.parametrize(
    ("chosen", "accepted", "code"),
    [
        ("", "", "en"),
        ("", "de-AT,de;q=0.9,en;q=0.8", "de"),
        ("", "en;q=0.5, DE", "de"),
        ("", "xx, fr;q=0.9, en;q=0.1", "en"),
        ("", "de;q=nonsense, en", "en"),
        ("de", "en", "de"),
        ("xx", "de", "de"),
        ("../en", "*", "en"),
    ],
)
def test_language_is_chosen_by_the_user_or_the_browser(chosen: str, accepted: str, code: str) -> None:
    assert choose_language(chosen, accepted) == code


async def test_middleware_sets_the_language() -> None:
    seen: list[str] = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        seen.append(language.get())

    async def unused(*_: Any) -> Any: ...

    token = language.set("en")
    for headers in (
        [(b"accept-language", b"de")],
        [(b"accept-language", b"de"), (b"cookie", b"ariacluster_language=en")],
    ):
        await i18n.LanguageMiddleware(app)({"type": "http", "headers": headers}, unused, unused)
    language.reset(token)
    assert seen == ["de", "en"]

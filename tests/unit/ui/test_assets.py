"""Static files of the web app: icons and CSS classes exist, URLs change with the content, nothing is loaded from elsewhere."""

import json
import re
from pathlib import Path

import nicegui
import pytest
from packaging.version import Version

from ariacluster.domain import task
from ariacluster_ui import assets, components
from ariacluster_ui.form_dialog import Dialog
from ariacluster_ui.presenters.activity import EVENT_ICONS
from ariacluster_ui.presenters.allowed_actions import ACTIONS
from ariacluster_ui.presenters.tasks import STATUS_ICONS
from ariacluster_ui.vue_component import VueComponent

SOURCES = Path(__file__).parents[3] / "ui" / "frontend" / "src"
TEMPLATES = sorted(SOURCES.rglob("*.vue"))
SCRIPTS = [*sorted(SOURCES.rglob("*.js")), assets.STATIC / "first_paint.js", *TEMPLATES]
SHEETS = sorted(SOURCES.rglob("*.css"))
ICONS = set(re.findall(r'<symbol id="i-([\w-]+)"', (assets.STATIC / "icons.svg").read_text()))


def name_of(path: Path) -> str:
    return path.name


@pytest.mark.parametrize("script", SCRIPTS, ids=name_of)
def test_icons_of_components_exist(script: Path) -> None:
    text = script.read_text()
    used = set(re.findall(r"""<Icon[^>]*\sname="([\w-]+)\"""", text))
    used |= set(re.findall(r"""\bicon: ['"]([\w-]+)['"]""", text))
    assert used - ICONS == set()


def test_icons_of_presenters_exist() -> None:
    assert {icon for icon, _ in EVENT_ICONS.values()} <= ICONS
    assert {icon for icon, _ in STATUS_ICONS.values()} <= ICONS
    assert {action.icon for action in ACTIONS.values()} <= ICONS


@pytest.mark.parametrize("path", [*SCRIPTS, *SHEETS], ids=name_of)
def test_nothing_is_loaded_from_the_internet(path: Path) -> None:
    hosts = set(re.findall(r"https?://[\w.-]+", path.read_text()))
    assert hosts - {"http://www.w3.org"} == set()


@pytest.mark.parametrize("sheet", SHEETS, ids=name_of)
def test_css_classes_have_our_prefix(sheet: Path) -> None:
    """NiceGUI puts classes of its own on the page."""
    text = re.sub(r"/\*.*?\*/|url\([^)]*\)", "", sheet.read_text(), flags=re.DOTALL)
    selectors = " ".join(re.findall(r"([^{}]+)\{", text))
    classes = set(re.findall(r"\.([a-zA-Z][\w-]*)", selectors))
    assert {name for name in classes if not name.startswith(("ac-", "nicegui-"))} == set()


def test_css_classes_are_used() -> None:
    code = "\n".join(
        path.read_text() for path in [*SCRIPTS, *assets.STATIC.parent.rglob("*.py"), *assets.STATIC.rglob("*.html")]
    )
    classes = set(re.findall(r"\.(ac-[\w-]+)", "\n".join(sheet.read_text() for sheet in SHEETS)))
    parts = tuple(set(re.findall(r"""(ac-[\w-]+-)['"] \+""", code)) | {f"ac-{name}-" for name in TRANSITIONS})
    assert {name for name in classes if name not in code and not name.startswith(parts)} == set()


TRANSITIONS = ("bulk", "connection", "toast")
"""Vue adds classes such as `ac-toast-enter-from`."""


def test_every_style_sheet_is_imported() -> None:
    imported = re.findall(r'@import "\./(.+)";', (SOURCES / "css" / "index.css").read_text())
    assert {sheet.name for sheet in SHEETS} == {"index.css", *imported}


def test_every_component_is_imported() -> None:
    imported = re.findall(r'"@/(.+\.vue)"', "\n".join(path.read_text() for path in SCRIPTS))
    assert {path.relative_to(SOURCES).as_posix() for path in TEMPLATES} == set(imported)


def test_every_element_has_a_component() -> None:
    exported = re.findall(r"default as (\w+)", (SOURCES / "components.js").read_text())
    elements = [*vars(components).values(), Dialog]
    names = {kind.__name__ for kind in elements if isinstance(kind, type) and VueComponent in kind.__bases__}
    assert names == set(exported)


def test_vue_is_not_newer_than_that_of_nicegui() -> None:
    """The build runs on the Vue that NiceGUI brings, which lacks the helpers that a newer compiler may call."""
    built_with = json.loads((SOURCES.parent / "package.json").read_text())["devDependencies"]["vue"]
    header = (Path(nicegui.__file__).parent / "static" / "vue.esm-browser.prod.js").read_text()[:100]
    assert Version(built_with) <= Version(re.findall(r"vue v(\S+)", header)[0])


def test_lock_file_names_no_registry() -> None:
    packages = json.loads((SOURCES.parent / "package-lock.json").read_text())["packages"]
    assert [name for name, package in packages.items() if "resolved" in package] == []


@pytest.mark.parametrize("template", TEMPLATES, ids=name_of)
def test_expressions_in_templates_are_plain(template: Path) -> None:
    """The linter doesn't read templates, so its rules against nested conditions and `one` don't reach there."""
    markup = template.read_text().partition("</script>")[2]
    expressions = re.findall(r'\{\{.*?\}\}|="[^"]*"', markup, re.DOTALL)
    assert [text for text in expressions if text.count(" ? ") > 1 or re.search(r"\bone\b", text)] == []


def test_browser_has_the_same_sets_of_statuses_as_the_node() -> None:
    lists = re.findall(r"export const (\w+) = \[(.*)\];", (SOURCES / "task_states.js").read_text())
    assert {name: set(re.findall(r"\w+", statuses)) for name, statuses in lists} == {
        "ASSIGNED": task.ASSIGNED,
        "DOWNLOADED": task.DOWNLOADED,
        "FINAL": task.FINAL,
        "UNFINISHED": set(task.UNFINISHED_STATES),
    }


def test_urls_contain_a_hash_of_the_content() -> None:
    head = assets.head_html("/aria")
    assert f'href="/aria/static/{assets.VERSION}/dist/main.css"' in head
    assert f'src="/aria/static/{assets.VERSION}/dist/main.js"' in head
    assert "</script>" in head
    assert head.count("<script>") == 1


def test_fonts_and_icons_have_their_licenses() -> None:
    assert "SIL Open Font License" in (assets.STATIC / "font.LICENSE").read_text()
    assert "ISC License" in (assets.STATIC / "icons.LICENSE").read_text()

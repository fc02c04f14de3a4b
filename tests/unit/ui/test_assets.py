"""Static files of the web app: icons and CSS classes exist, URLs change with the content, nothing is loaded from elsewhere."""

import re
from pathlib import Path

import pytest

from ariacluster.domain import task
from ariacluster_ui import assets, bundle
from ariacluster_ui.presenters.activity import EVENT_ICONS
from ariacluster_ui.presenters.allowed_actions import ACTIONS
from ariacluster_ui.presenters.tasks import STATUS_ICONS

TEMPLATES = sorted(assets.SCRIPTS.rglob("*.vue"))
SCRIPTS = [*sorted(assets.SCRIPTS.rglob("*.js")), *TEMPLATES]
SHEETS = sorted(assets.STATIC.rglob("*.css"))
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


def test_linked_files_exist() -> None:
    assert {sheet.stem for sheet in SHEETS} == set(assets.STYLE_SHEETS)


def test_modules_use_only_forms_that_the_bundle_knows_and_names_that_exist() -> None:
    modules = bundle.read_modules(assets.SCRIPTS)
    for name, module in modules.items():
        assert not re.findall(r"^(?:import|export) .*", module.code, re.MULTILINE), name
        for source, names in module.imports.items():
            assert source == "vue" or names <= modules[source].exports, name
    assert "window.AC_COMPONENTS" in bundle.join(modules, {}), "it raises for a circle of imports"


def test_bundle_leaves_out_lines_of_comments(tmp_path: Path) -> None:
    (tmp_path / "index.js").write_text('// About.\nexport const a = "ftp://b";\n  // Indented.\n')
    assert bundle.read_modules(tmp_path)[bundle.PACKAGE].code == 'const a = "ftp://b";\nreturn { a: a };'


def test_bundle_has_a_template_without_its_indentation(tmp_path: Path) -> None:
    (tmp_path / "index.js").write_text('import template from "ariacluster/note.vue";\n')
    (tmp_path / "note.vue").write_text('<template>\n  <p class="a">\n    // `b`\n  </p>\n  <hr>\n</template>\n')
    modules = bundle.read_modules(tmp_path)
    assert modules[bundle.PACKAGE].code.startswith('const template = modules["ariacluster/note.vue"].default;')
    assert modules["ariacluster/note.vue"].code == r'return { default: "<p class=\"a\">\n// `b`\n</p><hr>" };'


def test_every_template_is_imported() -> None:
    imported = {name for module in bundle.read_modules(assets.SCRIPTS).values() for name in module.imports}
    templates = {f"{bundle.PACKAGE}/{path.relative_to(assets.SCRIPTS).as_posix()}" for path in TEMPLATES}
    assert templates == {name for name in imported if name.endswith(".vue")}


@pytest.mark.parametrize("template", TEMPLATES, ids=name_of)
def test_vue_file_has_only_a_template_that_needs_no_indentation(template: Path) -> None:
    text = template.read_text()
    assert text.startswith("<template>\n")
    assert text.endswith("\n</template>\n")
    assert not re.search(r"<(pre|script|style)\b", text)


@pytest.mark.parametrize("template", TEMPLATES, ids=name_of)
def test_expressions_in_templates_are_plain(template: Path) -> None:
    """The linter doesn't read templates, so its rules against nested conditions and `one` don't reach there."""
    expressions = re.findall(r'\{\{.*?\}\}|="[^"]*"', template.read_text(), re.DOTALL)
    assert [text for text in expressions if text.count(" ? ") > 1 or re.search(r"\bone\b", text)] == []


def test_browser_has_the_same_sets_of_statuses_as_the_node() -> None:
    lists = re.findall(r"export const (\w+) = \[(.*)\];", (assets.SCRIPTS / "task_states.js").read_text())
    assert {name: set(re.findall(r"\w+", statuses)) for name, statuses in lists} == {
        "ASSIGNED": task.ASSIGNED,
        "DOWNLOADED": task.DOWNLOADED,
        "FINAL": task.FINAL,
        "UNFINISHED": set(task.UNFINISHED_STATES),
    }


def test_urls_contain_a_hash_of_the_content() -> None:
    head = assets.head_html("/aria")
    assert f'href="/aria/static/{assets.VERSION}/all.css"' in head
    assert "</script>" in head
    assert head.count("<script>") == 1


def test_fonts_and_icons_have_their_licenses() -> None:
    assert "SIL Open Font License" in (assets.STATIC / "fonts" / "LICENSE").read_text()
    assert "ISC License" in (assets.STATIC / "icons.LICENSE").read_text()

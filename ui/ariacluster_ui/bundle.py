"""Join our JavaScript modules and Vue templates into one script, when the web app first needs it.

A browser finds the imports of a module only after it has loaded that module, and each request costs a round trip and a check
of the login. Each module becomes a function here that returns its exports. Only these forms are understood, each at the start
of a line, and there must be no circle of imports:

    import { a, b } from "…";    import * as a from "…";    export { a, b } from "…";    export { a, b };
    import a from "…";           export const a = …         export function a(…          export default …

A `.vue` file has only a `<template>`. It becomes a module whose default export is that template, as a string.

Lines that have only a comment are left out, so that comments don't slow down the first visit. Strings are not
parsed, so no line of a string may begin with `//`.
"""

import json
import re
from graphlib import TopologicalSorter
from pathlib import Path
from typing import NamedTuple

PACKAGE = "ariacluster"
"""The prefix under which our modules import each other, as in "ariacluster/state.js". Alone, it stands for `index.js`."""

_COMMENT_LINE = re.compile(r"^ *//.*\n", re.MULTILINE)
_IMPORT = re.compile(r'^(import|export) (?:\{([^{}]*)\}|\* as (\w+)) from "([^"]+)";', re.MULTILINE)
_IMPORT_DEFAULT = re.compile(r'^import (\w+) from "([^"]+)";', re.MULTILINE)
_EXPORT_LIST = re.compile(r"^export \{([^{}]*)\};", re.MULTILINE)
_EXPORT = re.compile(r"^export (?=(?:const|class|function|async function) (\w+))", re.MULTILINE)
_EXPORT_DEFAULT = re.compile(r"^export default ", re.MULTILINE)
_INDENTATION = re.compile(r"\n +")


class Module(NamedTuple):
    """One script or template, rewritten without `import` and `export`."""

    code: str
    """The module's code as the body of a function that returns the exports."""
    imports: dict[str, set[str]]
    """The names that the module imports, by the module that they come from."""
    exports: set[str]


def read_modules(folder: Path) -> dict[str, Module]:
    """Convert all scripts and templates below the folder. Return them by the names under which they are imported."""
    modules = {}
    for pattern, convert in (("*.js", _convert_script), ("*.vue", _convert_template)):
        for path in sorted(folder.rglob(pattern)):
            modules[f"{PACKAGE}/{path.relative_to(folder).as_posix()}"] = convert(path.read_text("utf-8"))
    modules[PACKAGE] = modules.pop(f"{PACKAGE}/index.js")
    return modules


def join(modules: dict[str, Module], components: dict[str, str]) -> str:
    """Return one script with all modules, in the order of their imports.

    The script puts the Vue components into `window.AC_COMPONENTS`. `components` maps the HTML tag of each to its module.
    """
    parts = ['import * as vue from "vue";', "const modules = { vue };"]
    order = TopologicalSorter({name: module.imports for name, module in modules.items()})
    for name in order.static_order():
        # A file without exports is left out: `first_paint.js` is a plain script that the page's head includes.
        if name != "vue" and modules[name].exports:
            parts.append(f"modules[{json.dumps(name)}] = (() => {{\n{modules[name].code}\n}})();")
    entries = (f"{json.dumps(tag)}: modules[{json.dumps(name)}].default" for tag, name in components.items())
    return "\n".join([*parts, f"window.AC_COMPONENTS = {{ {', '.join(entries)} }};"])


def _convert_template(source: str) -> Module:
    """Turn a `.vue` file into a module.

    Outside of `<pre>`, Vue ignores indentation and line breaks between tags, so browsers needn't load them.
    """
    template = source.strip().removeprefix("<template>").removesuffix("</template>").strip()
    template = _INDENTATION.sub("\n", template).replace(">\n<", "><")
    return Module(f"return {{ default: {json.dumps(template, ensure_ascii=False)} }};", {}, {"default"})


def _convert_script(source: str) -> Module:
    """Rewrite a module's imports as reads from the bundle's `modules` object, and its exports as a `return` statement."""
    imports: dict[str, set[str]] = {}
    exports: dict[str, str] = {}

    def replace_import(found: re.Match[str]) -> str:
        keyword, listed, namespace, name = found.groups()
        names = re.findall(r"\w+", listed or "")
        module = f"modules[{json.dumps(name)}]"
        imports.setdefault(name, set()).update(names)
        if keyword == "export":
            exports.update({export: f"{module}.{export}" for export in names})
            return ""
        return f"const {namespace or '{' + listed + '}'} = {module};"

    def replace_default_import(found: re.Match[str]) -> str:
        local_name, name = found.groups()
        imports.setdefault(name, set()).add("default")
        return f"const {local_name} = modules[{json.dumps(name)}].default;"

    code = _COMMENT_LINE.sub("", source)
    code = _IMPORT_DEFAULT.sub(replace_default_import, code)
    code = _IMPORT.sub(replace_import, code)
    for listed in [*_EXPORT_LIST.findall(code), *_EXPORT.findall(code)]:
        exports.update({name: name for name in re.findall(r"\w+", listed)})
    code = _EXPORT_LIST.sub("", code)
    code = _EXPORT.sub("", code)
    code, default_count = _EXPORT_DEFAULT.subn("const defaultExport = ", code)
    if default_count:
        exports["default"] = "defaultExport"
    values = ", ".join(f"{name}: {value}" for name, value in exports.items())
    return Module(f"{code}return {{ {values} }};", imports, set(exports))

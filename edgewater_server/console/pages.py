"""Provide the console's pages, and the scripts and styles in `static/`.

A page is an empty document that loads one ES module from `static/pages/`. It names all modules that this one imports,
so that a browser fetches them at once and not level by level. The files' addresses contain a digest of all of them,
so a browser keeps them until Edgewater is upgraded, and never mixes the files of two releases.
"""

import hashlib
import html
import posixpath
import re
from functools import cached_property
from pathlib import Path

STATIC = Path(__file__).with_name("static")
ASSETS_PREFIX = "/assets/"
PAGES = {
    "index": ("Overview", "overview/page.js"),
    "devices": ("Devices", "devices.js"),
    "device": ("Device", "device/page.js"),
    "alarms": ("Alarms", "alarms/page.js"),
    "dashboards": ("Dashboards", "dashboards.js"),
    "dashboard": ("Dashboard", "dashboard/page.js"),
    "charts": ("Charts", "charts.js"),
    "ask": ("SQL", "sql/page.js"),
    "deployments": ("Deployments", "deployments/page.js"),
    "jobs": ("Jobs", "jobs.js"),
    "calls": ("Calls", "calls.js"),
    "import": ("Import", "import/page.js"),
    "signin": ("Sign in", "sign_in.js"),
}
"""The title and the module of each page, by the name in its address."""
_STYLES = (
    "vendor/uplot/uPlot.min.css",
    *(
        f"styles/{name}.css"
        for name in ("tokens", "base", "layout", "components", "pages", "phone", "dashboard", "wall")
    ),
)
_LIBRARIES = ("vendor/htm/htm.umd.js", "vendor/uplot/uPlot.iife.min.js")
_PACKAGE_MODULES = {"preact": "vendor/preact/preact.mjs", "preact/hooks": "vendor/preact/hooks.mjs"}
"""The files of the modules that scripts import by a package's name."""
_MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript", ".mjs": "text/javascript", ".svg": "image/svg+xml"}
_IMPORT = re.compile(rb' from "(\.[^"]+)";$', re.MULTILINE)
_DOCUMENT = """\
<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1, viewport-fit=cover">
<title>{title} - Edgewater</title>
{tags}
</head>
<body data-page="{name}"><noscript>The console needs JavaScript.</noscript></body>
</html>
"""


def _resolve_package_imports(path: str, content: bytes) -> bytes:
    """Replace the names of _PACKAGE_MODULES in a file's imports with relative paths.

    Preact's hooks import "preact". A browser needs an inline import map for such a name, which the content security
    policy forbids.
    """
    root = "../" * path.count("/") or "./"
    for name, module in _PACKAGE_MODULES.items():
        content = re.sub(f'(from ?)"{name}"'.encode(), rf'\1"{root}{module}"'.encode(), content)
    return content


class ConsolePages:
    """Reads the static files on first use, and keeps them in memory."""

    @cached_property
    def _files(self) -> dict[str, bytes]:
        paths = sorted(path for path in STATIC.rglob("*") if path.suffix in _MEDIA_TYPES)
        files = {path.relative_to(STATIC).as_posix(): path.read_bytes() for path in paths}
        return {path: _resolve_package_imports(path, content) for path, content in files.items()}

    @cached_property
    def _version(self) -> str:
        return hashlib.sha256(b"\0".join(self._files.values())).hexdigest()[:12]

    def _list_modules(self, first: str) -> list[str]:
        """Return a module and all that it imports, directly or not."""
        modules = [first]
        for module in modules:
            for target in _IMPORT.findall(self._files[module]):
                path = posixpath.normpath(posixpath.join(posixpath.dirname(module), target.decode()))
                if path not in modules:
                    modules.append(path)
        return modules

    def build_page(self, name: str, sso_url: str | None = None) -> str:
        """Return the HTML of one of PAGES. `sso_url` is the address that starts single sign-on."""
        title, module = PAGES[name]
        first, *imported = self._list_modules(f"pages/{module}")
        # The addresses are relative, because a proxy may serve the console below a sub-path.
        base = f".{ASSETS_PREFIX}{self._version}/"
        unused = "styles/pages.css" if name == "dashboard" else "styles/wall.css"
        styles = [path for path in _STYLES if path != unused]
        tags = [
            f'<link rel="icon" href="{base}icon.svg">',
            f'<script src="{base}start.js"></script>',
            *(f'<link rel="stylesheet" href="{base}{path}">' for path in styles),
            *(f'<script src="{base}{path}" defer></script>' for path in _LIBRARIES),
            *(f'<link rel="modulepreload" href="{base}{path}">' for path in imported),
        ]
        if name != "signin":
            tags.append('<script src="settings.js" defer></script>')
        elif sso_url is not None:
            tags.append(f'<meta name="sso-url" content="{html.escape(sso_url)}">')
        tags.append(f'<script src="{base}{first}" type="module"></script>')
        return _DOCUMENT.format(title=title, name=name, tags="\n".join(tags))

    def find_file(self, address: str) -> tuple[bytes, str] | None:
        """Return the content and the media type for an address below ASSETS_PREFIX, or None if it has no file."""
        version, _, path = address.partition("/")
        if version != self._version or path not in self._files:
            return None
        return self._files[path], _MEDIA_TYPES[posixpath.splitext(path)[1]]

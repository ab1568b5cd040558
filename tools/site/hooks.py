"""MkDocs hooks that adapt the pages, which are written for GitHub, to the site."""

import logging
import os
import re
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
CHART_README = ROOT / "charts/node-mounts/README.md"
CHART_PAGE = "reference/chart.md"

# The first alternative consumes code blocks, so that nothing in them is taken for a link.
RELATIVE_LINK = re.compile(r"^ *```.*?^ *```|\]\((?P<path>[^)\s:#]+)(?P<anchor>#[^)\s]*)?\)", re.DOTALL | re.MULTILINE)

log = logging.getLogger("mkdocs.hooks")


def on_files(files, config):
    """Adds the chart's README, so that a search finds the Helm values."""
    files.append(File.generated(config, CHART_PAGE, abs_src_path=str(CHART_README)))


def on_page_markdown(markdown, page, config, files):
    """Ranks the page for the search, and points the links that leave docs/ at the repository."""
    name = page.file.src_uri
    for prefix, settings in config.extra["search"].items():
        if name.startswith(prefix):
            page.meta["search"] = settings

    def rewrite(link):
        if not link["path"]:
            return link[0]
        target = (Path(page.file.abs_src_path).parent / link["path"]).resolve()
        if target == CHART_README:
            target = DOCS / CHART_PAGE
        if target.is_relative_to(DOCS):  # MkDocs checks these links.
            url = os.path.relpath(target / "README.md" if target.is_dir() else target, (DOCS / name).parent)
        else:
            if not target.exists():
                log.warning("%s links to %s, which does not exist", name, link["path"])
            view = "tree" if target.is_dir() else "blob"
            url = f"{config.extra['repository']}/{view}/main/{os.path.relpath(target, ROOT)}"
        return f"]({url}{link['anchor'] or ''})"

    return RELATIVE_LINK.sub(rewrite, markdown)


def on_page_content(html, page, config, files):
    """Shortens Workspace.spec to spec in the table of contents, and removes GitHub's escapes of pipes in tables."""
    for title in page.toc:
        for section in title.children:
            for entry in section.children:
                entry.title = entry.title.removeprefix(section.title + ".")
    return re.sub(r"<td.*?</td>", lambda cell: cell[0].replace(r"\|", "|"), html)

"""MkDocs hooks that add files from outside `docs/`, set anchors, rank search results and reject external resources.

Pages use repository-relative links, which work on a code host. The hooks rewrite them for the site. The tutorial links
its scripts, which the site shows in place, and modules, which the site shows on pages outside the navigation.
"""

import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
ROOT_PAGES = (
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "RECIPES.md",
    "tools/README.md",
    "tools/fault_tests/README.md",
    "zdynamo/simulation/EXEMPTIONS.md",
    "zdynamo/simulation/README.md",
)
# The search prefers these pages, because the references and the changelog mention almost every topic.
TASK_PAGES = ("guide/", "operations/", "quickstart.md", "consistency.md", "durability.md")
FOLDERS = ("configs",)
LOADED = re.compile(r"""<(?:script|img|iframe|source)\b[^>]*\bsrc=["']?((?:https?:)?//[^"'\s>]+)""")
# A canonical link loads nothing. `mkdocs serve` adds one to every page.
LINKED = re.compile(r"""<link\b(?! rel="canonical")[^>]*\bhref=["']?((?:https?:)?//[^"'\s>]+)""")
TUTORIAL = ROOT / "docs" / "learn"
SCRIPT_PARAGRAPH = re.compile(r"\]\(((?:solutions/)?[\w-]+\.py)\).*?\n\n", re.DOTALL)  # From the link to the end.
MODULE_LINK = re.compile(r"\]\(\.\./\.\./(zdynamo/[\w/]+\.py)\)")


def slug(heading: str, separator: str = "-") -> str:
    """Return a heading's anchor: lowercase, without punctuation, with `separator` for each space."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).strip().replace(" ", separator)


def in_site(markdown: str, page: str) -> str:
    """Rewrite links for the site, which merges the repository root with `docs/`."""
    to_docs = "](" + "../" * page.count("/")
    if page in ROOT_PAGES:
        return markdown.replace(to_docs + "docs/", to_docs)
    return markdown.replace(to_docs + "../", to_docs)


def with_sources(markdown: str) -> str:
    """Insert each script after the tutorial paragraph that links it, and link modules to their listings."""
    markdown = SCRIPT_PARAGRAPH.sub(lambda match: match[0] + listing(TUTORIAL / match[1]), markdown)
    return MODULE_LINK.sub(r"](../../\1.md)", markdown)


def listing(path: Path) -> str:
    return f"````python\n{path.read_text()}````\n\n"


def external_resources(html: str) -> list[str]:
    """Return the URLs of external resources that the HTML loads."""
    return LOADED.findall(html) + LINKED.findall(html)


def on_config(config: Any) -> Any:
    config.mdx_configs["toc"]["slugify"] = slug
    return config


def on_files(files: Any, config: Any) -> Any:
    from mkdocs.structure.files import File, InclusionLevel

    paths = [path for folder in FOLDERS for path in sorted((ROOT / folder).rglob("*")) if path.is_file()]
    for path in [*(ROOT / name for name in ROOT_PAGES), *paths]:
        files.append(File.generated(config, str(path.relative_to(ROOT)), abs_src_path=str(path)))
    for module in sorted({name for page in TUTORIAL.glob("*.md") for name in MODULE_LINK.findall(page.read_text())}):
        content = f"---\nsearch:\n  exclude: true\n---\n# `{module}`\n\n{listing(ROOT / module)}"
        files.append(File.generated(config, f"{module}.md", content=content, inclusion=InclusionLevel.NOT_IN_NAV))
    return files


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    name = page.file.src_uri
    if name.startswith(TASK_PAGES):
        page.meta["search"] = {"boost": 3}
    return in_site(with_sources(markdown) if name.startswith("learn/") else markdown, name)


def on_post_page(output: str, page: Any, **_: Any) -> str:
    from mkdocs.exceptions import PluginError

    if found := external_resources(output):
        raise PluginError(f"{page.file.src_uri} loads external resources: {', '.join(found)}")
    return output

"""MkDocs hooks that turn pages written for a Git host into a self-contained site.

Files outside docs/ that the manual links to, such as examples and the release notes, become pages
below `repository/`. The README is the home page, in place of the index that the tabs already show.
"""

import html
import os
import re
from pathlib import Path

from console_blocks import commands
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from searched_pages import is_searched

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
LINK = re.compile(r"(?<=\]\()(?!https?:)[^)#\s]+")
"""The path of a relative Markdown link, without its anchor."""
README = ROOT / "README.md"
ASSETS = (ROOT / "svcmesh/ui/files/icon.svg", ROOT / "packaging/site/site.css")
BUTTONS = """
[Quickstart](docs/start/quickstart.md){ .md-button .md-button--primary }
[Tutorial](docs/start/tutorial.md){ .md-button }
[Migrate from Consul](docs/consul/migration.md){ .md-button }
"""


def on_config(config: MkDocsConfig) -> None:
    """Build the navigation from the sections and list items of the index page."""
    config.nav = [{"Home": "README.md"}]
    for section in (DOCS / "README.md").read_text().split("\n## ")[1:]:
        links = re.findall(r"^- \[(.+?)\]\((.+?)\)", section, re.MULTILINE)
        pages = [{title: site_path(DOCS / target)} for title, target in links]
        config.nav.append({section.partition("\n")[0]: pages})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the assets, and a page for each linked file or directory outside docs/."""
    for asset in ASSETS:
        files.append(File.generated(config, f"assets/{asset.name}", abs_src_path=str(asset)))
    pending = [README, *sorted(DOCS.rglob("*.md"))]
    while pending:
        page = pending.pop()
        for link in LINK.findall(page.read_text()):
            target = (page.parent / link).resolve()
            if not target.exists() or site_path(target) in files.src_uris:
                continue
            is_page = target.suffix == ".md"
            pending += [target] if is_page else []
            source = {"abs_src_path": str(target)} if is_page else {"content": listing(target)}
            files.append(
                File.generated(
                    config, site_path(target), inclusion=InclusionLevel.NOT_IN_NAV, **source
                )
            )


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point a page's links at the site's layout, adapt its lists, and say if it is searched."""
    if page.file.abs_src_path is None:
        return markdown
    source = Path(page.file.abs_src_path).resolve()
    page.meta["search"] = {"exclude": not is_searched(source.relative_to(ROOT).as_posix())}
    directory = source.parent
    if page.is_homepage:
        markdown, directory = home_page(), ROOT
        page.meta["hide"] = ["navigation", "toc"]

    def relink(link: re.Match[str]) -> str:
        return os.path.relpath(site_path(directory / link[0]), Path(page.file.src_uri).parent)

    # MkDocs adjusts only the paths of Markdown images.
    picture = r'(?s)<picture>.*?srcset="(.+?)".*?<img src="(.+?)" alt="(.+?)">.*?</picture>'
    markdown = re.sub(picture, r"![\3](\2#only-light)![\3](\1#only-dark)", markdown)
    return indent_lists(LINK.sub(relink, markdown))


def on_page_content(content: str, page: Page, **_: object) -> str:
    """Give each console block the attribute `data-copy`, which the theme's copy button prefers."""

    def add_commands(block: re.Match[str]) -> str:
        text = html.unescape(re.sub(r"<[^>]*>", "", block[2]))
        return f'{block[1]} data-copy="{html.escape(commands(text))}">{block[2]}'

    content = re.sub(
        r'(?s)(<div class="language-console highlight")>(.*?</div>)', add_commands, content
    )
    return f'<div class="home">{content}</div>' if page.is_homepage else content


def home_page() -> str:
    """Return the README with buttons below its introduction, and without its list of pages."""
    text = README.read_text().partition("\n## Documentation\n")[0]
    return text.replace("\n## ", f"{BUTTONS}\n## ", 1)


def site_path(path: Path) -> str:
    path = path.resolve()
    if path == README:
        return "README.md"
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    return f"repository/{path.relative_to(ROOT).as_posix().removesuffix('.md')}.md"


def listing(path: Path) -> str:
    """Return a page that shows a file, or each file of a directory."""
    header = f"---\nsearch:\n  exclude: true\n---\n# {path.relative_to(ROOT)}\n"
    files = sorted(filter(Path.is_file, path.iterdir())) if path.is_dir() else [path]
    return header + "".join(
        f"\n## {file.name}\n\n````{file.suffix[1:]}\n{file.read_text()}````\n" for file in files
    )


def indent_lists(markdown: str) -> str:
    """Indent the contents of list items by four spaces, which Python-Markdown requires."""
    lines, width, is_code = [], 0, False
    for line in markdown.split("\n"):
        if line and not line.startswith(" "):
            marker = None if is_code else re.match(r"(\d+\.|-) ", line)
            width = marker.end() if marker else 0
            lines += ["", line] if marker else [line]
        else:
            lines.append(" " * (4 - width) + line if width else line)
        is_code ^= line.startswith("```")
    return "\n".join(lines)

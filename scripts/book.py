#!/usr/bin/env python3
"""Builds the manual with mdBook, and checks every link of the result.

book.py OUT    replaces the directory OUT

The pages are written to be read in the repository, so they link to files outside docs/. mdBook gets
a copy of the pages in which those links are adjusted:

- A page that docs/SUMMARY.md lists, such as CHANGELOG.md, becomes a page of the book.
- Any other file is linked below $SOURCE_URL. Without that variable the book only names its path,
  so that the packages depend on no address.

$MDBOOK names another mdbook than the pinned one.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
LINK = re.compile(r"\[([^\[\]]*)\]\(([^)\s]+)\)")


def listed_pages():
    """Maps each page of SUMMARY.md to its path in the book."""
    pages = {}
    for _, target in LINK.findall((DOCS / "SUMMARY.md").read_text("utf-8")):
        page = (DOCS / target).resolve()
        if DOCS in page.parents:
            pages[page] = page.relative_to(DOCS)
        else:
            name = page.parent.name if page.stem == "README" else page.stem
            pages[page] = Path("project", name.lower() + ".md")
    pages[DOCS / "SUMMARY.md"] = Path("SUMMARY.md")
    unlisted = sorted(str(page) for page in DOCS.rglob("*.md") if page not in pages)
    if unlisted:
        sys.exit(f"docs/SUMMARY.md does not list {', '.join(unlisted)}")
    return pages


def adjust_link(link, page, pages):
    text, url = link[1], urlsplit(link[2])
    if url.scheme or not url.path:
        return link[0]
    target = (page.parent / url.path).resolve()
    anchor = f"#{url.fragment}" if url.fragment else ""
    if not target.exists():
        sys.exit(f"{page}: {link[2]} does not exist")
    if target in pages or DOCS in target.parents:
        in_book = pages.get(target) or target.relative_to(DOCS)
        return f"[{text}]({os.path.relpath(in_book, pages[page].parent)}{anchor})"
    path = target.relative_to(ROOT)
    if os.environ.get("SOURCE_URL"):
        return f"[{text}]({os.environ['SOURCE_URL']}/{path}{anchor})"
    return f"`{path}`" if str(path).endswith(text.strip("`")) else f"{text} (`{path}`)"


def copy_sources(book):
    pages = listed_pages()
    shutil.copytree(DOCS, book / "src", ignore=shutil.ignore_patterns("*.dot"))
    shutil.copytree(ROOT / "packaging/book", book, dirs_exist_ok=True)
    for page, in_book in pages.items():
        # The odd parts are code blocks.
        parts = page.read_text("utf-8").split("```")
        parts[::2] = [LINK.sub(lambda link: adjust_link(link, page, pages), prose) for prose in parts[::2]]
        copy = book / "src" / in_book
        copy.parent.mkdir(exist_ok=True)
        copy.write_text("```".join(parts), "utf-8")


class Html(HTMLParser):
    """The anchors and the links of one file."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.links = set(), []
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag, attributes):
        for name, value in attributes:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src") and value and tag != "base":
                self.links.append(value)


def broken_links(out):
    files = {path: Html(path) for path in sorted(out.rglob("*.html"))}
    for path, html in files.items():
        for link in html.links:
            url = urlsplit(link)
            if url.scheme:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            lacks_anchor = url.fragment and target in files and unquote(url.fragment) not in files[target].anchors
            if lacks_anchor or out not in target.parents or not target.is_file():
                yield f"{path.relative_to(out)}: broken link {link}"


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    out = Path(sys.argv[1]).resolve()
    # mdBook empties its output directory.
    if out.exists() and any(out.iterdir()) and not (out / "toc.html").exists():
        sys.exit(f"{out} is neither empty nor an earlier book")
    mdbook = os.environ.get("MDBOOK")
    if not mdbook:
        subprocess.run([ROOT / "tools/mdbook.sh"], check=True)
        mdbook = ROOT / "tools/bin/mdbook"
    with tempfile.TemporaryDirectory() as book:
        copy_sources(Path(book))
        subprocess.run([mdbook, "build", book, "--dest-dir", out], check=True)
    broken = list(broken_links(out))
    if broken:
        sys.exit("\n".join(broken))


if __name__ == "__main__":
    main()

"""Prepares the manual for the site's generator. docs/site/build runs this.

In the given folder, it writes:

    zensical.toml   The configuration, with the navigation.
    pages/          The generator's input.
    plain/          A Markdown copy of each page, llms.txt and llms-full.txt.

Each file or folder of the repository that a page links to becomes a page too, so the site needs no
other host.
"""

import argparse
import json
import posixpath
import re
import sys
from pathlib import Path, PurePosixPath

import dialect
from contents import HOME, Contents
from pages import ROOT, Link, links, replace_links, repository_files

HERE = Path(__file__).parent
IMAGES = (".png", ".svg", ".jpg", ".gif")
# The generator's front matter for the pages outside the manual.
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"


def site_path(path: str) -> str:
    """Returns the place in the site of a repository's file or folder."""
    if path == HOME:
        return "index.md"
    if path == "README.md":
        return "tour.md"

    place = path.removeprefix("docs/") if path.startswith("docs/") else f"repository/{path}"
    # The generator skips hidden files.
    place = place.replace("/.", "/dot-")
    return place if place.endswith((".md", *IMAGES)) else f"{place}.md"


def folder_page(path: str) -> str:
    names = [posixpath.relpath(file, path) for file in repository_files(path)]
    # The links of every page start at its parent folder.
    items = "".join(f"- [`{name}`]({PurePosixPath(path).name}/{name})\n" for name in names)
    return f"# `{path}`\n\nThis folder of the repository has these files:\n\n{items}"


def source_page(path: str) -> str:
    code = (ROOT / path).read_text(errors="replace").rstrip("\n")
    suffix = PurePosixPath(path).suffix.removeprefix(".")
    language = {"mjs": "js", "yml": "yaml"}.get(suffix, suffix or "text")
    ticks = "`" + max(["``", *re.findall("`+", code)], key=len)
    return f"# `{path}`\n\n{ticks}{language}\n{code}\n{ticks}\n"


def markdown_of(path: str) -> str:
    if (ROOT / path).is_dir():
        return folder_page(path)
    if path.endswith(".md"):
        return dialect.without_test_comments((ROOT / path).read_text())
    return source_page(path)


def collect(manual: list[str]) -> tuple[dict[str, str], set[str]]:
    """Follows the manual's links. Returns the Markdown of every page by its path, and the images."""
    pages: dict[str, str] = {}
    images: set[str] = set()
    queue = list(manual)
    while queue:
        path = queue.pop()
        # The generator reports the links to missing files.
        if path in pages or path.startswith("..") or not (ROOT / path).exists():
            continue

        if path.endswith(IMAGES):
            images.add(path)
        else:
            pages[path] = markdown_of(path)
            queue += [link.path for link in links(path, pages[path])]
    return pages, images


def relink(path: str, text: str, folder: str) -> str:
    """Points a page's links at the site's files, as seen from a folder of the site."""

    def target_of(link: Link) -> str:
        file = posixpath.relpath(site_path(link.path), folder or ".")
        return f"{file}#{link.anchor}" if link.anchor else file

    return replace_links(path, text, target_of)


def navigation(contents: Contents) -> str:
    toml = '\n[[project.nav]]\nHome = "index.md"\n'
    for group, entries in contents.groups.items():
        items = [
            f"{{ {json.dumps(each.title)} = {json.dumps(site_path(each.path))} }}"
            for each in entries
        ]
        toml += f"\n[[project.nav]]\n{json.dumps(group)} = [{', '.join(items)}]\n"
    return toml


def llms_index(contents: Contents) -> str:
    """Follows the format of llmstxt.org."""
    text = f"# Quorate\n\n> {contents.summary}\n\n"
    text += (
        "Each link leads to a page in Markdown. [llms-full.txt](llms-full.txt) has all of them.\n"
    )
    for group, entries in contents.groups.items():
        text += f"\n## {group}\n\n"
        for entry in entries:
            text += f"- [{entry.title}]({site_path(entry.path)}): {entry.summary}\n"
    return text


def llms_full(contents: Contents, pages: dict[str, str]) -> str:
    paths = [path for path in [HOME, *contents.paths()] if path in pages]
    return "\n".join(
        f"<!-- Page: {site_path(path)} -->\n\n{relink(path, pages[path], '')}" for path in paths
    )


def listing_faults(contents: Contents, manual: list[str]) -> list[str]:
    listed = [HOME, *contents.paths()]
    return [
        *(f"{HOME} does not list {page}" for page in manual if page not in listed),
        *(f"{HOME} lists {page} more than once" for page in manual if listed.count(page) > 1),
        *(f"{HOME} lists {page}, which is no page" for page in listed if page not in manual),
    ]


def write(file: Path, content: str | bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content.encode() if isinstance(content, str) else content)


def stage(contents: Contents, manual: list[str], out: Path) -> None:
    pages, images = collect(manual)
    for path, text in pages.items():
        place = site_path(path)
        plain = relink(path, text, posixpath.dirname(place))
        front_matter = "" if path in manual else UNSEARCHED
        write(out / "plain" / place, plain)
        write(out / "pages" / place, front_matter + dialect.translate(plain))

    for path in images:
        write(out / "pages" / site_path(path), (ROOT / path).read_bytes())

    write(out / "pages/site.css", (HERE / "site.css").read_text())
    write(out / "zensical.toml", (HERE / "zensical.toml").read_text() + navigation(contents))
    write(out / "plain/llms.txt", llms_index(contents))
    write(out / "plain/llms-full.txt", llms_full(contents, pages))


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument(
        "--strict", action="store_true", help="fail unless each page is listed once"
    )
    parser.add_argument("folder", type=Path)
    arguments = parser.parse_args()

    contents = Contents.read()
    in_docs = repository_files("docs/*.md", ":!docs/examples")
    manual = ["README.md", *in_docs]

    faults = listing_faults(contents, manual)
    for fault in faults:
        print(fault, file=sys.stderr)
    if faults and arguments.strict:
        return 1

    stage(contents, manual, arguments.folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())

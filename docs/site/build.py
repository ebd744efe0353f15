#!/usr/bin/env python3
"""Builds a static site from the documents and the manual pages: build.py BINARY DIRECTORY (`make docs`).

The site needs no web server. A link to a missing page, heading or file makes the build exit with 1.
"""

import html
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import markdown

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
# The parts of the navigation, in order. Within a part, the pages named here come first, and the others follow by path.
PARTS = {
    "": ["README.md", "docs/README.md", "docs/STATUS.md", "docs/PERFORMANCE.md", "CHANGELOG.md", "SECURITY.md"],
    "Tutorials": [],
    "How-to guides": ["docs/how-to/installation.md", "docs/how-to/production-checklist.md"],
    "Reference": [],
    "Concepts": [],
    "Working on Covey": ["CONTRIBUTING.md", "docs/ARCHITECTURE.md"],
    "Specifications": [],
    "Decisions": [],
    "Transcripts": [],
    "Manual": [],
}
# The part of a page that PARTS does not name. Any other directory belongs to "Working on Covey".
DIRECTORIES = {
    "docs/tutorials": "Tutorials", "docs/how-to": "How-to guides", "docs/reference": "Reference", "docs/concepts": "Concepts",
    "docs/spec": "Specifications", "docs/adr": "Decisions", "docs/transcripts": "Transcripts",
}


def anchor(heading, separator="-"):
    """The heading's anchor, as GitHub generates it."""
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", separator)


class Page:
    def __init__(self, source, part, title, body):
        self.source, self.part, self.title, self.body = source, part, title, body
        self.target = "index.html" if source == "README.md" else re.sub(r"\.md$", "", source.removeprefix("docs/")) + ".html"
        self.anchors = set(re.findall(r'\bid="([^"]+)"', body))

    def sections(self):
        """(anchor, heading, text) of each, for the search."""
        parts = re.split(r'<h[1-4] id="([^"]+)">(.*?)</h[1-4]>', self.body, flags=re.S)
        for at in range(1, len(parts), 3):
            yield parts[at], plain(parts[at + 1]), plain(parts[at + 2])


def plain(text):
    return " ".join(html.unescape(re.sub(r"<[^>]+>", " ", text)).split())


def document(path):
    source = str(path.relative_to(ROOT))
    text = path.read_text()
    title = re.search(r"^# (.+)$", text, re.M)
    reader = markdown.Markdown(
        extensions=["tables", "fenced_code", "toc", "sane_lists"], extension_configs={"toc": {"slugify": anchor}})
    part = next((part for part, named in PARTS.items() if source in named), None)
    part = DIRECTORIES.get(str(Path(source).parent), "Working on Covey") if part is None else part
    return Page(source, part, title.group(1).replace("`", "") if title else path.stem, reader.convert(text))


def manual(binary, name):
    """Converts a manual page to HTML. Supports only the roff requests that `covey man` writes."""
    lines = subprocess.run([binary, "man", name], stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()

    def text(line):
        line = html.escape(line.replace("\\-", "-").replace("\\&", "").replace("\\e", "\\"), quote=False)
        line = re.sub(r"\\fB(.*?)\\fR", r"<b>\1</b>", line)
        return re.sub(r"\\fI(.*?)\\fR", r"<i>\1</i>", line)

    out, term, is_open = [f"<h1 id=\"{name}\">{name.replace('.', '(')})</h1>"], False, False
    for line in lines:
        request, _, rest = line.partition(" ") if line.startswith(".") else ("", "", line)
        rest = rest.strip('"') if request in (".SH", ".SS") else rest
        if request in (".SH", ".SS", ".PP") and is_open:
            out.append("</dd></dl>")
            is_open = False
        if request in (".SH", ".SS"):
            level = 2 if request == ".SH" else 3
            heading = text(rest)
            out.append(f"<h{level} id=\"{anchor(plain(heading))}\">{heading.capitalize() if level == 2 else heading}</h{level}><p>")
        elif request == ".PP":
            out.append("<p>")
        elif request == ".TP":
            out.append("</dd>" if is_open else "<dl>")
            term = is_open = True
        elif request == ".B":
            out.append(f"<b>{text(rest)}</b>")
        elif request == "":
            out.append(f"<dt>{text(line)}</dt><dd>" if term else text(line))
            term = False
        elif request != ".TH":
            raise SystemExit(f"{name}: the request {request} is not known here")
    return Page(f"docs/manual/{name}.md", "Manual", name.replace(".", "(") + ")", "\n".join(out + ["</dd></dl>"] * is_open))


class Site:
    def __init__(self, directory):
        self.directory, self.pages, self.broken = directory, {}, []

    def add(self, page):
        self.pages[page.source] = page

    def linked(self, page, link):
        """Where a link of the document leads on the site."""
        if re.match(r"[a-z]+:", link):
            return link
        path, _, heading = link.partition("#")
        source = os.path.normpath(os.path.join(os.path.dirname(page.source), path)) if path else page.source
        other = self.pages.get(source) or self.pages.get(f"{source}/README.md")
        if other is None:
            if not (ROOT / source).exists():
                self.broken.append(f"{page.source}: there is no {link}")
            elif (ROOT / source).is_file() and source.startswith("docs/"):
                target = self.directory / source.removeprefix("docs/")
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / source, target)
                return os.path.relpath(source.removeprefix("docs/"), os.path.dirname(page.target) or ".")
            # A file of the source, which the site does not have.
            return None
        if heading and heading not in other.anchors:
            self.broken.append(f"{page.source}: {other.source} has no heading #{heading}")
        return os.path.relpath(other.target, os.path.dirname(page.target) or ".") + (f"#{heading}" if heading else "")

    def body(self, page):
        def attribute(match):
            link = self.linked(page, html.unescape(match.group(2)))
            return f'{match.group(1)}="{html.escape(link)}"' if link else f'title="{match.group(2)}"'
        return re.sub(r'\b(href|src)="([^"]*)"', attribute, page.body)

    def contents(self, page):
        up = os.path.dirname(page.target) or "."
        out = []
        for part, named in PARTS.items():
            ones = [one for one in self.pages.values() if one.part == part]
            ones.sort(key=lambda one: (named.index(one.source) if one.source in named else len(named), one.source))
            links = "".join(
                f'<li><a href="{os.path.relpath(one.target, up)}"{" aria-current=page" * (one is page)}>{html.escape(one.title)}</a>'
                for one in ones)
            is_open = " open" * (part in ("", "Tutorials", "How-to guides", page.part))
            out.append(f"<ul>{links}</ul>" if not part else f"<details{is_open}><summary>{part}</summary><ul>{links}</ul></details>")
        return "\n".join(out)

    def write(self):
        frame = (HERE / "page.html").read_text()
        for page in self.pages.values():
            up = os.path.relpath(".", os.path.dirname(page.target) or ".")
            text = frame
            for name, value in (
                ("TITLE", html.escape(page.title)), ("UP", up), ("CONTENTS", self.contents(page)), ("BODY", self.body(page)),
            ):
                text = text.replace("{{%s}}" % name, value)
            target = self.directory / page.target
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_text(text)
        index = [[page.target, page.title, *section] for page in self.pages.values() for section in page.sections()]
        (self.directory / "index.js").write_text(f"const sections = {json.dumps(index, ensure_ascii=False)}\n")
        for name in ("site.css", "search.js"):
            shutil.copy(HERE / name, self.directory / name)


def main(binary, directory):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    site = Site(directory)
    for path in [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]:
        site.add(document(path))
    for name in subprocess.run([binary, "man"], stdout=subprocess.PIPE, text=True, check=True).stdout.split():
        site.add(manual(binary, name))
    site.write()
    if site.broken:
        raise SystemExit("\n".join(site.broken))
    print(f"{len(site.pages)} pages: {directory}/index.html")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        raise SystemExit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]))

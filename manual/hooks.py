"""Hooks of mkdocs. They make it read the pages as GitHub does, and let the search work without a web server."""

import re
from pathlib import Path
from typing import Any

LIST_MARKER = re.compile(r"(\d+\.|-) ")


def slug(heading: str, separator: str) -> str:
    """GitHub's anchor of a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", separator)


def on_config(config: Any) -> None:
    """Each section of the start page is a part of the menu, with the pages in the first column of its table."""
    config["mdx_configs"]["toc"]["slugify"] = slug
    config["nav"] = [{"Contents": "README.md"}]
    for section in Path(config["docs_dir"], "README.md").read_text().split("\n## ")[1:]:
        pages = re.findall(r"^\| \[(.+?)\]\((.+?)\)", section, re.MULTILINE)
        config["nav"].append({section.splitlines()[0]: [{title: page} for title, page in pages]})


def on_files(files: Any, **_: Any) -> None:
    for file in [file for file in files if "node_modules" in file.src_uri or file.name == "package-lock"]:
        files.remove(file)


def on_page_markdown(markdown: str, **_: Any) -> str:
    """Inside list items, Python-Markdown wants an indent of four and knows no fences. It also wants a blank line before an item
    that follows an item's second block."""
    lines: list[str] = []
    indent, is_fenced, has_blocks = 0, False, False
    for line in markdown.splitlines():
        if indent and line.startswith(" " * indent):
            content = line[indent:]
            has_blocks |= not lines[-1].strip()
            if content.startswith("```"):
                is_fenced, line = not is_fenced, ""
            else:
                line = " " * (8 if is_fenced else 4) + content
        elif line:
            is_fenced ^= line.startswith("```")
            marker = None if is_fenced else LIST_MARKER.match(line)
            if has_blocks:
                lines.append("")
            indent, has_blocks = marker.end() if marker else 0, False
        lines.append(line)
    return "\n".join(lines)


def on_page_content(html: str, page: Any, **_: Any) -> str:
    if page.file.src_uri == "troubleshooting.md":
        # The web interface links to troubleshooting.html#KIND.
        html = re.sub(r"<tr>(\s*<td><code>([a-z-]+)(\.[A-Z]+)?</code></td>)", r'<tr id="\2">\1', html)
    # In tables, GitHub needs a backslash before a bar even in code.
    return re.sub(r"<td.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def on_post_build(config: Any) -> None:
    """A page from a file may load scripts, but neither JSON nor a worker. So search.js takes the place of the plugin's scripts."""
    site = Path(config["site_dir"])
    index = site / "search/search_index.json"
    (site / "search/index.js").write_text(f"const MANUAL = {index.read_text()};\n")
    for unused in (index, site / "search/main.js", site / "search/worker.js", *site.glob("sitemap.xml*")):
        unused.unlink(missing_ok=True)

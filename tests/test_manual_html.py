"""Builds the manual as HTML, and checks what mkdocs does not: anchors, the menu, and the search under the gateway's policy."""

import functools
import http.server
import re
import sys
import threading
from urllib.parse import urldefrag

import pytest

from rig.paths import CHECKOUT
from rig.process import command

pytestmark = pytest.mark.needs("mkdocs")

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; font-src 'self'; "
    "connect-src 'self'; worker-src 'self'; form-action 'self'"
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("served") / "manual"
    command(sys.executable, "-m", "mkdocs", "build", "--config-file", CHECKOUT / "mkdocs.yml", "--site-dir", folder, within=300)
    return folder


@functools.cache
def anchors(page):
    return set(re.findall(r' id="([^"]+)"', page.read_text()))


def test_every_link_resolves_and_nothing_is_loaded_from_elsewhere(site):
    broken = []
    for page in site.rglob("*.html"):
        for tag, link in re.findall(r'<(\w+) [^>]*\b(?:href|src)="([^"]+)"', page.read_text()):
            if link.startswith("data:") or (tag == "a" and "://" in link):
                continue
            file, anchor = urldefrag(link)
            target = (page.parent / file).resolve() if file else page
            if not target.is_file() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.name}: {link}")
    assert not broken


def test_every_page_is_in_the_contents():
    docs = CHECKOUT / "docs"
    pages = {str(page.relative_to(docs)) for pattern in ("*.md", "development/*.md") for page in docs.glob(pattern)}
    assert pages - set(re.findall(r"^\| \[.+?\]\((.+?)\)", (docs / "README.md").read_text(), re.MULTILINE)) == {"README.md"}


def test_every_kind_of_fault_has_an_anchor(site):
    source = (CHECKOUT / "model/src/fault.rs").read_text()
    kinds = set(re.findall(r'"(.+?)"', source.split("pub const KINDS")[1].split("];")[0]))
    assert kinds and not kinds - anchors(site / "troubleshooting.html")


class Gateway(http.server.SimpleHTTPRequestHandler):
    def end_headers(self):
        self.send_header("Content-Security-Policy", POLICY)
        super().end_headers()


# Chromium aborts its requests when a cluster adds a network device.
@pytest.mark.hosts
@pytest.mark.needs("chromium")
def test_the_search_works_under_the_policy_and_from_files(site, tmp_path):
    options = ["--headless", "--no-sandbox", "--disable-background-networking", "--no-proxy-server", f"--user-data-dir={tmp_path}"]
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Gateway, directory=site.parent)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            for base in (f"http://127.0.0.1:{server.server_port}/manual", site.as_uri()):
                page = command("chromium", *options, "--dump-dom", f"{base}/search.html?q=drain+a+host", within=120)
                assert '<div id="results"><article><h3><a href="maintenance.html#drain-a-host">' in page, base
        finally:
            server.shutdown()

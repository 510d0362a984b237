"""The servers that a cluster talks to: mail, a webhook, Prometheus and an OpenID provider. Their files are in the working directory."""

import contextlib
import email
import email.policy
import http.server
import json
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from email.message import Message
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from .cluster import Cluster
from .paths import CHECKOUT
from .process import RigError, run, wait_for

DIRECT = urllib.request.ProxyHandler({})


def free_port(address: str) -> int:
    with socket.create_server((address, 0)) as server:
        return int(server.getsockname()[1])


def listens(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def make_certificate(address: str, days: int = 2) -> None:
    """server.pem is its own CA."""
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key"
    run(f"openssl req -x509 {key} -out server.pem -days {days} -subj /CN=test -addext subjectAltName=IP:{address}")


@contextlib.contextmanager
def server(line: str, address: str, port: int) -> Iterator["subprocess.Popen[bytes]"]:
    with open("servers.log", "ab") as log, subprocess.Popen(line.split(), stdout=log, stderr=log) as process:
        try:
            wait_for(line, lambda: process.poll() is not None or listens(address, port), every=0.1)
            assert process.poll() is None, Path("servers.log").read_text()[-2000:]
            yield process
        finally:
            process.kill()


def gateway(hosts: Cluster) -> tuple[str, str]:
    """Starts it. Returns its address and an admin's token."""
    link = next(word for word in hosts.local("web --port 0").split() if word.startswith("http://"))
    address, token = link.split("/#token=")
    return address, token


class Mailbox:
    """An SMTP server that demands STARTTLS."""

    def __init__(self, address: str) -> None:
        self.address, self.port = address, free_port(address)
        self.seen: set[str] = set()

    def serving(self) -> contextlib.AbstractContextManager[Any]:
        options = f"-n -l {self.address}:{self.port} --tlscert server.pem --tlskey server.key -c aiosmtpd.handlers.Mailbox mail"
        return server(f"/usr/bin/python3 -m aiosmtpd {options}", self.address, self.port)

    def unread(self) -> list[str]:
        """The subject and the body of each. A copy of an earlier mail is left out."""
        found = []
        # The types of Debian 12's and 13's mypy differ.
        policy: Any = email.policy.default
        for path in sorted(Path("mail/new").glob("*"), key=lambda path: path.stat().st_mtime_ns):
            mail: Any = email.message_from_bytes(path.read_bytes(), policy=policy)
            if mail["Message-ID"] not in self.seen:
                self.seen.add(mail["Message-ID"])
                found.append(f"{mail['Subject']}\n{mail.get_content()}".replace("\r", ""))
        return found

    def until(self, words: str) -> list[str]:
        """All mails up to the one with these words."""
        mails: list[str] = []

        def has_arrived() -> bool:
            mails.extend(self.unread())
            if not any(words in mail for mail in mails):
                raise RigError(mails)
            return True

        wait_for(f"a mail with {words!r}", has_arrived, every=0.3)
        print(*mails, sep="\n", flush=True)
        return mails


class Webhook(http.server.ThreadingHTTPServer):
    """Answers with `status`. The path /silent gets no answer. `refuses` picks requests by their sender and body for another status."""

    def __init__(self, address: str) -> None:
        self.status = 200
        self.refuses: Callable[[str, str], int | None] = lambda sender, body: None
        self.requests: list[tuple[str, Message, str]] = []
        hook = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
                if refusal := hook.refuses(self.client_address[0], body):
                    self.send_error(refusal)
                    return
                hook.requests.append((self.path, self.headers, body))
                if self.path == "/silent":
                    time.sleep(20)
                    return
                self.send_response(hook.status)
                self.send_header("Location", "/elsewhere")
                self.end_headers()

            def do_GET(self) -> None:
                self.do_POST()

            def log_message(self, *_: Any) -> None:
                pass

        super().__init__((address, 0), Handler)
        self.url = f"http://{address}:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def got(self, path: str) -> list[tuple[Message, str]]:
        return [(headers, body) for at, headers, body in self.requests if at == path]


class Prometheus:
    """Has the configuration of the manual."""

    def __init__(self, hosts: Cluster, token: str) -> None:
        config = (CHECKOUT / "docs/monitoring.md").read_text().split("```yaml\n")[1].split("```")[0]
        for host in hosts.status()["hosts"]:
            config = config.replace(f'"{host["host"]}:', f'"{host["address"]}:')
        config = config.replace("/usr/share/pvc", f"{CHECKOUT}/debian") + "global: {scrape_interval: 3s, evaluation_interval: 3s}\n"
        Path("prometheus.yml").write_text(config)
        Path("token").write_text(token)
        Path("ca.pem").write_text((hosts.folder / "hosts/hv1/etc-pvc/ca.pem").read_text())
        self.port = free_port("127.0.0.1")

    def serving(self) -> contextlib.AbstractContextManager[Any]:
        options = f"--config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address 127.0.0.1:{self.port}"
        return server(f"prometheus {options}", "127.0.0.1", self.port)

    def query(self, expression: str) -> list[Any]:
        url = f"http://127.0.0.1:{self.port}/api/v1/query?{urlencode({'query': expression})}"
        with urllib.request.build_opener(DIRECT).open(url, timeout=30) as answer:
            return list(json.load(answer)["data"]["result"])

    def until(self, expression: str) -> list[Any]:
        return wait_for(expression, lambda: self.query(expression))


def provider(address: str, port: int, redirect: str, mode: str = "") -> contextlib.AbstractContextManager[Any]:
    return server(f"node {CHECKOUT}/webui/test/support/provider.mjs {address} {port} . {redirect} {mode}", address, port)

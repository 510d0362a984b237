"""The tests of the web interface in webui/test. Each file starts its own cluster and browser."""

import pytest

from rig.paths import AS_USER, CHECKOUT, PROGRAMS
from rig.process import run_script

pytestmark = pytest.mark.needs("node")

WEBUI = CHECKOUT / "webui"
NEEDS = {"backups": ["guestfish"], "ceph": ["ceph-osd"], "proxy": ["nginx"], "upgrade": ["systemd-nspawn", "mmdebstrap"]}


def files(suite, *marks):
    names = sorted(path.name.removesuffix(".test.ts") for path in (WEBUI / "test" / suite).glob("*.test.ts"))
    assert names, f"webui/test/{suite} has no tests"
    return [pytest.param(suite, name, marks=[*marks, pytest.mark.needs("chromium", *NEEDS.get(name, []))]) for name in names]


def test_web_units():
    run_script(AS_USER, "node", "scripts/test.mjs", "unit", cwd=WEBUI)


@pytest.mark.root
@pytest.mark.parametrize(("suite", "name"), files("browser") + files("large", pytest.mark.long))
def test_web(request, suite, name, guest, logs):
    if name == "upgrade":
        request.getfixturevalue("packages")
    # The unit tests write there too, as the user.
    run_script(AS_USER, "mkdir", "-p", WEBUI / ".test")
    run_script("node", "scripts/test.mjs", suite, name, cwd=WEBUI, PVC_PROGRAMS=PROGRAMS, PVC_GUEST=guest, PVC_TEST_LOGS=logs)

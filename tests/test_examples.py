"""The manual's examples in other languages. Their packages are fetched first."""

import sys

import pytest

from rig.paths import AS_USER, CHECKOUT
from rig.process import run_script


@pytest.mark.long
@pytest.mark.needs("npm")
def test_the_node_example():
    options = ["--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"]
    run_script(AS_USER, "npm", "install", *options, cwd=CHECKOUT / "docs/examples/node")
    run_script(AS_USER, sys.executable, "-m", "pytest", "python/tests/example_node.py")

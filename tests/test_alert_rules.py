"""The alert rules that the package has for Prometheus."""

import pytest

from rig.process import run_script


@pytest.mark.needs("promtool")
def test_alert_rules():
    run_script("promtool", "test", "rules", "debian/monitoring/alerts-test.yml")

#!/usr/bin/python3
"""Sums up a run of `make test`: its phases, the slowest tests, and the failed ones.

Fails if no test has passed. With CI set, it also fails if one was skipped.

    scripts/test-report.py PHASES JUNIT...       # PHASES has GNU time's lines "name elapsed user system status"
"""

import os
import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

SLOWEST = 20


def name(case: ElementTree.Element) -> str:
    return f"{case.get('classname')} {case.get('name')}"


def seconds(case: ElementTree.Element) -> float:
    return float(case.get("time", "0"))


def main(phases: Path, *reports: Path) -> int:
    cases = [case for file in reports if file.exists() for case in ElementTree.parse(file).iter("testcase")]
    print("\nseconds  slowest tests")
    for case in sorted(cases, key=seconds, reverse=True)[:SLOWEST]:
        print(f"{seconds(case):7.0f}  {name(case)}")

    print("\nseconds      CPU  phase")
    for line in phases.read_text().splitlines():
        phase, elapsed, user, system, status = line.split()
        cpu = float(user) + float(system)
        print(f"{float(elapsed):7.0f}  {cpu:7.0f}  {phase}" + ("" if status == "0" else ": FAILED"))

    print()
    failed = [case for case in cases if case.find("failure") is not None or case.find("error") is not None]
    skipped = [case for case in cases if case.find("skipped") is not None]
    passed = len(cases) - len(failed) - len(skipped)
    for reason, count in Counter(skip.get("message") for case in skipped for skip in case.iter("skipped")).items():
        print(f"{count} skipped: {reason}")
    for case in failed:
        print(f"FAILED: {name(case)}")
    print(f"{passed} passed, {len(failed)} failed, {len(skipped)} skipped")
    return 1 if failed or not passed or (skipped and os.environ.get("CI")) else 0


if __name__ == "__main__":
    sys.exit(main(*map(Path, sys.argv[1:])))

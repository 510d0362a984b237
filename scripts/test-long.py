#!/usr/bin/python3
"""Runs the long tests of nextest and pytest, first those that passed longest ago, and records each result.

`make test-long` builds the programs and calls this.
"""

import argparse
import csv
import dataclasses
import fcntl
import json
import math
import os
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

PYTEST_FOUND_NOTHING = 5


@dataclasses.dataclass
class Test:
    name: str
    command: list[str]
    needs_release_build: bool = False


@dataclasses.dataclass
class Record:
    """A test's last run. Times are in UTC, and sort as text. Empty: never."""

    test: str
    result: str = ""
    commit: str = ""
    seconds: str = ""
    last_run: str = ""
    last_passed: str = ""


def rust_tests(nextest: list[str]) -> list[Test]:
    selection = ["--workspace", "--locked", "--profile", "long", "--run-ignored", "only"]
    listed = json.loads(subprocess.check_output([*nextest, "list", *selection, "--message-format", "json"]))
    return [
        Test(f"{binary} {name}", [*nextest, "run", *selection, "-E", f"binary_id(={binary}) & test(={name})"])
        for binary, suite in listed["rust-suites"].items()
        for name, case in suite["testcases"].items()
        if case["ignored"]
    ]


def python_tests(pytest: list[str]) -> list[Test]:
    def collect(markers: str) -> list[str]:
        command = [*pytest, "--collect-only", "--verbosity=-1", "-m", markers]
        listed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        if listed.returncode not in (0, PYTEST_FOUND_NOTHING):
            sys.exit(listed.stdout)
        return [line for line in listed.stdout.splitlines() if "::" in line]

    optimised = collect("long and release_build")
    return [Test(name, [*pytest, name], name in optimised) for name in collect("long")]


def read_records(file: Path, tests: list[Test]) -> dict[str, Record]:
    """One for each of the tests. Those of removed tests are dropped."""
    lines = file.read_text().splitlines() if file.exists() else []
    known = {row["test"]: Record(**row) for row in csv.DictReader(lines)}
    return {test.name: known.get(test.name, Record(test.name)) for test in tests}


def save_record(file: Path, tests: list[Test], record: Record) -> None:
    """Keeps what a run of other tests has recorded meanwhile."""
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        records = read_records(file, tests) | {record.test: record}
        partial = file.with_suffix(".part")
        with partial.open("w") as output:
            writer = csv.writer(output, lineterminator="\n")
            writer.writerow(field.name for field in dataclasses.fields(Record))
            writer.writerows(dataclasses.astuple(records[name]) for name in sorted(records))
        partial.replace(file)


def current_commit() -> str:
    """With a + if anything but prose or the results has changed since."""

    def git(*arguments: str) -> str:
        return subprocess.run(["git", *arguments], capture_output=True, text=True, check=False).stdout.strip()

    changed = git("status", "--porcelain", "--", ".", ":!*.md", ":!tests/long-results.csv")
    return git("rev-parse", "--short=8", "HEAD") + ("+" if changed else "")


def run(test: Test, record: Record, logs: Path) -> bool:
    log = logs / (re.sub(r"[^\w.]+", "-", test.name) + ".log")
    print(f"{test.name} ... ", end="", flush=True)
    began = time.monotonic()
    with log.open("w") as output:
        process = subprocess.Popen(test.command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        passed = process.wait() == 0
    except KeyboardInterrupt:
        # The runner has got the signal too, and removes its hosts.
        process.wait()
        sys.exit("interrupted")
    record.result = "passed" if passed else "failed"
    record.seconds = f"{time.monotonic() - began:.0f}"
    record.last_run = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    if passed:
        record.last_passed = record.last_run
    print(f"{record.result} in {record.seconds} s" + ("" if passed else f": see {log}"), flush=True)
    return passed


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nextest", type=shlex.split, required=True, help="the command")
    parser.add_argument("--pytest", type=shlex.split, required=True, help="the command")
    parser.add_argument("--target", action="append", default=[], help="a target of the Makefile that counts as a test")
    parser.add_argument("--results", type=Path, required=True)
    parser.add_argument("--logs", type=Path, required=True)
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no test after this time")
    parser.add_argument("words", nargs="*", help="only tests that have one of these in their names")
    return parser.parse_args()


def main() -> int:
    options = parse_arguments()
    # Where CI is set, cargo does not compile incrementally by default, and so would not reuse an incremental build.
    built_incrementally = "CI" not in os.environ and "CARGO_INCREMENTAL" not in os.environ
    with_same_build = ["env", "CARGO_INCREMENTAL=1"] if built_incrementally else []
    # A skipped test must not count as passed. With this, it fails.
    os.environ["CI"] = "true"
    tests = rust_tests([*with_same_build, *options.nextest]) + python_tests(options.pytest)
    # K has selected the target, and must not select among its tests.
    tests += [Test(f"make {target}", [*with_same_build, "make", target, "K="]) for target in options.target]
    records = read_records(options.results, tests)
    selected = [test for test in tests if any(word in test.name for word in options.words or [""])]
    if not selected:
        sys.exit(f"no long test has {' or '.join(options.words)} in its name")
    selected.sort(key=lambda test: (records[test.name].last_passed, records[test.name].last_run))

    options.logs.mkdir(parents=True, exist_ok=True)
    commit = current_commit()
    deadline = time.monotonic() + options.minutes * 60
    has_release_build = False
    outcomes = []
    for test in selected:
        if time.monotonic() >= deadline:
            break
        if test.needs_release_build and not has_release_build:
            subprocess.run(["make", "release-tools"], check=True)
            has_release_build = True
        outcomes.append(run(test, records[test.name], options.logs))
        records[test.name].commit = commit
        save_record(options.results, tests, records[test.name])

    print(f"{outcomes.count(True)} passed, {outcomes.count(False)} failed, {len(selected) - len(outcomes)} not started")
    passing = sum(record.result == "passed" for record in read_records(options.results, tests).values())
    print(f"{passing} of all {len(records)} long tests passed in their last run: see {options.results}")
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())

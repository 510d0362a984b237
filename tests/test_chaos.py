"""The simulators with many more seeds than `make test` has, and the store in real processes. Variables choose other seeds."""

import math
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from rig.paths import RELEASE_PROGRAMS
from rig.process import TIMEOUT, command, run_script

pytestmark = [pytest.mark.long, pytest.mark.release_build]

SIMULATOR = RELEASE_PROGRAMS / "pvc-sim"
JOBS = len(os.sched_getaffinity(0))
NODE_HOURS_OF_A_SEED = 1000


def setting(name, default):
    return int(os.environ.get(name) or default)


def seed_ranges(first, count, each):
    seeds = range(first, first + count)
    pieces = [seeds[start : start + each] for start in range(0, count, each)]
    return pytest.mark.parametrize("seeds", pieces, ids=lambda piece: f"{piece[0]}-{piece[-1]}")


@seed_ranges(setting("PVC_SIM_FROM", 60), setting("PVC_SIM_SEEDS", 20_000), each=500)
def test_simulated_clusters(seeds):
    run_script(SIMULATOR, "seeds", "--from", seeds.start, "--count", len(seeds), "--jobs", JOBS)


def test_scenarios():
    run_script(SIMULATOR, "scenarios", "--jobs", JOBS)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_stories(seed):
    stories = command(SIMULATOR, "stories").splitlines()
    assert stories
    with ThreadPoolExecutor(JOBS) as threads:
        for output in threads.map(lambda story: command(SIMULATOR, "story", story, "--seed", seed, within=TIMEOUT), stories):
            print(output)


# A range needs about half an hour of CPU time.
@pytest.mark.timeout(3600)
@seed_ranges(setting("PVC_AGES_SEED", 1), math.ceil(setting("PVC_AGE_HOURS", 1_000_000) / NODE_HOURS_OF_A_SEED), each=100)
def test_ages(seeds):
    run_script(SIMULATOR, "ages", "--seed", seeds.start, "--node-hours", len(seeds) * NODE_HOURS_OF_A_SEED, "--jobs", JOBS)


@seed_ranges(setting("PVC_STORE_FROM", 60), setting("PVC_STORE_SEEDS", 10_000), each=1000)
def test_simulated_stores(seeds):
    run_script(SIMULATOR, "store-seeds", "--from", seeds.start, "--count", len(seeds), "--jobs", JOBS)


def test_a_calm_store_has_no_election():
    run_script(SIMULATOR, "store-calm", "--seed", 1, "--seconds", 3600)


PROCESSES_SECONDS = setting("PVC_PROCESSES_SECONDS", 600)


@pytest.mark.root
@pytest.mark.timeout(PROCESSES_SECONDS + TIMEOUT)
def test_the_store_in_real_processes():
    run_script(SIMULATOR, "processes", "--seed", setting("PVC_PROCESSES_SEED", time.time()), "--seconds", PROCESSES_SECONDS)

"""Runs the same programs with the libraries of each release and with today's, against a real cluster.

scripts/older-libraries.sh builds the releases, and names them in LIMPET_RELEASES. To try this test itself, let
LIMPET_TODAY name a release that takes the place of today's libraries.
"""

import functools
import itertools
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import limpet
import pytest
from limpet.testing import DevCluster
from reasons import DIFFERENCES

ROOT = Path(__file__).parents[2]
RELEASES = os.environ["LIMPET_RELEASES"].split()
TODAY = os.environ.get("LIMPET_TODAY", "today")
LANGUAGES = ("python", "typescript", "go")
WAIT_SECONDS = 180

suffixes = map(str, itertools.count())


def program(language, release):
    source = ROOT if release == "today" else ROOT / ".cache/older-libraries" / release
    return {
        "python": [
            "env",
            f"PYTHONPATH={source / 'sdk/python'}",
            sys.executable,
            str(ROOT / "tests/releases/values.py"),
        ],
        "typescript": ["node", str(source / "sdk/typescript/test/programs/values.mjs")],
        "go": [str(source / ".cache/values")],
    }[language]


@pytest.fixture(scope="session")
def cluster():
    with DevCluster() as started:
        yield started


@pytest.fixture(scope="session")
def outcomes(cluster, tmp_path_factory):
    """Returns a function that runs a program once, and returns the "got", "want" and "error" of each row."""

    @functools.cache
    def run(language, release):
        command, file = program(language, release), tmp_path_factory.mktemp("outcomes") / "rows.json"
        env = {"PATH": os.environ["PATH"], **cluster.env, "CLASS_SUFFIX": next(suffixes)}
        call = functools.partial(subprocess.run, [*command, "caller", file], env=env, timeout=WAIT_SECONDS, check=True)
        if language == "python":  # in release 0.1.0, its worker needs a process of its own
            with cluster.worker(limpet.App(), command=[*command, "worker"], env=env) as worker:
                call()
                worker.kill()
        else:
            call()
        return json.loads(file.read_text())

    return run


@pytest.mark.parametrize("language", LANGUAGES)
def test_todays_outcomes_are_the_expected_ones(outcomes, language):
    wrong = [f"{name}: {row}" for name, row in outcomes(language, TODAY).items() if row["got"] != row["want"]]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("language", LANGUAGES)
def test_outcome_differs_from_a_release_only_with_a_reason(outcomes, language, release):
    then, now = outcomes(language, release), outcomes(language, TODAY)
    differing = {name for name in now if then[name]["got"] != now[name]["got"]}
    listed = set()
    for names in DIFFERENCES.get((release, language), {}).values():
        for name in names:  # the name of a value stands for both of its rows
            listed |= {name} if name in now else {f"{name}: argument", f"{name}: result"}
    problems = [f"{name}: was {then[name]['got']}, is {now[name]['got']}" for name in sorted(differing - listed)]
    problems += [f"{name}: is in reasons.py, but doesn't differ" for name in sorted(listed - differing)]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("release", RELEASES)
def test_durable_run_with_binary_data_goes_on_after_an_upgrade(cluster, release):
    suffix = next(suffixes)

    def ask(*arguments):
        return json.loads(cluster.run(*arguments, "-o", "json"))

    def wait_until(condition):
        deadline = time.monotonic() + WAIT_SECONDS
        while not condition():
            explanation = cluster.run("explain", run)
            assert "CODE_CHANGED" not in explanation and time.monotonic() < deadline, explanation
            time.sleep(0.1)

    def worker_of(library):
        command = [*program("typescript", library), "durable"]
        return cluster.worker(limpet.App(), command=command, env={"CLASS_SUFFIX": suffix})

    with worker_of(release):
        run = ask("run", "trigger", f"durable{suffix}")["id"]
        wait_until(lambda: len(ask("run", "steps", run)) == 4)
    with worker_of(TODAY):
        cluster.run("event", "push", f"go{suffix}")
        wait_until(lambda: ask("run", "get", run)["run"]["status"] == "COMPLETED")
    before = "JSON" if release == "0.1.0" else "Buffer"
    output = json.loads(ask("run", "get", run)["tasks"][0]["output"])
    assert output == {"before": [before, "JSON", "JSON"], "after": "Buffer"}

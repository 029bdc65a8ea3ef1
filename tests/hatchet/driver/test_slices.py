"""Checks that the tiers and the slices of scripts/slices.sh together run each step once."""

import re
import subprocess

import conformance
import pytest
import steps
from sdks import TOP


def arguments_of_slices(target: str) -> list[list[str]]:
    listed = subprocess.check_output([TOP / "scripts/slices.sh", "list"], text=True)
    return [arguments.split() for arguments in re.findall(rf'make {target} ARGS="(.*?)"', listed)]


def test_each_step_is_in_one_tier_or_slice() -> None:
    calls = [["--short"], ["--long"], *arguments_of_slices("sdk-test")]
    chosen = [step.name for arguments in calls for step in steps.choose(arguments)[1]]
    assert sorted(chosen) == sorted(step.name for step in steps.all_steps())


def test_each_step_of_the_conformance_table_is_in_one_slice() -> None:
    chosen = [step.name for arguments in arguments_of_slices("conformance") for step in conformance.choose(arguments)]
    assert sorted(chosen) == sorted(step.name for step in conformance.choose([]))


@pytest.mark.parametrize("shard", ["", "2", "0/2", "3/2", "1/999", "a/b"])
def test_wrong_shard_is_refused(shard: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        conformance.choose(["--shard", shard])

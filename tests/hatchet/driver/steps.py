"""The steps of scripts/sdk-test.sh, which describes the arguments."""

import sys
from functools import partial

import commands
import conformance
import first_cluster
import pins
import storms
from runner import Step, counts_file, run_steps, select, select_shard
from sdks import CACHE, GO, PYTHON, PYTHON_1, TYPESCRIPT

# The steps of --short and --long, the longest first. All other steps belong to --release.
SHORT = ["library/python", "first-cluster"]
LONG = [
    "contract/python",
    "contract/fakes",
    "conformance/python",
    "typescript/leader-kill",
    "failover/python-1",
    "keys/python",
    "check/typescript",
    "check/examples",
    "check/python",
    "check/programs",
]

# The slow scenarios in these files have their own steps, because all together would need more than a step's time limit.
STATE_FILES = " or ".join(
    f"test_{name}.py" for name in ("attempts", "lists", "parking", "saves", "steps", "stored", "stored_promises")
)
REPLAY_FILES = "test_inner_steps.py or test_yielding_steps.py or test_step_ or test_long_answers.py"

# The scenarios of the fault lab, and how often they repeat their faults.
LIVENESS = {
    "kill": 2,
    "identity": 2,
    "rolling": 2,
    "mixed": 2,
    "worker-and-leader": 1,
    "elections": 1,
    "outage": 1,
    "strangers": 1,
}


def all_steps() -> list[Step]:
    sdks = (PYTHON, PYTHON_1, TYPESCRIPT)
    scenarios = {
        "programs/{}": (commands.generated_programs, sdks),
        "{}/follower-kill": (storms.follower_kill, sdks),
        "{}/leader-kill": (storms.leader_kill, sdks),
        "{}/restart-all": (storms.restart_all, [TYPESCRIPT]),
        "{}/calm": (storms.calm, sdks),
        "{}/burst": (storms.burst, [TYPESCRIPT]),
        "{}/hard-timeout": (pins.hard_timeout, sdks),
        "{}/children": (pins.children, sdks),
        "failover/{}": (partial(commands.example, victim="leader"), sdks),
        "examples/{}": (commands.example, [GO, PYTHON, TYPESCRIPT]),
        "tls/{}": (partial(commands.example, tls="tls"), [GO, PYTHON, TYPESCRIPT]),
        "mtls/{}": (partial(commands.example, tls="mtls", victim="first"), [GO, PYTHON, TYPESCRIPT]),
        "batches/{}": (commands.batches, [PYTHON, PYTHON_1]),
    }
    steps = [Step(name.format(sdk.name), partial(play, sdk)) for name, (play, own) in scenarios.items() for sdk in own]
    steps += [conformance.sticky_step(f"conformance/{sdk.name}", sdk, "calm") for sdk in (PYTHON, TYPESCRIPT)]
    steps += [conformance.keys_step(f"keys/{sdk.name}", sdk, "calm") for sdk in sdks]
    return [
        *steps,
        Step("first-cluster", first_cluster.play),
        Step("features/contracts", commands.contracts),
        Step("features/topics", commands.topics),
        Step("library/python", partial(commands.pytest, ["sdk/python/tests"])),
        *(
            Step(
                f"contract/{language}{suffix}",
                partial(commands.pytest, ["tests/libraries/contract", "--worker", language, *selection]),
            )
            for language in ("python", "typescript", "go")
            for suffix, selection in [
                ("", ["-m", "not slow and not slow_link and not previous_release"]),
                ("-slow", ["-m", "slow", "-k", f"not (test_live.py or {STATE_FILES} or {REPLAY_FILES})"]),
                ("-slow-replay", ["-m", "slow", "-k", f"({REPLAY_FILES}) and not (test_live.py or {STATE_FILES})"]),
                ("-slow-state", ["-m", "slow", "-k", STATE_FILES]),
                ("-slow-live", ["-m", "slow", "-k", "test_live.py"]),
            ]
        ),
        *(
            Step(
                f"contract/fakes{suffix}",
                partial(commands.pytest, ["tests/libraries/contract", "--fakes", "-m", marks]),
            )
            for suffix, marks in [("", "not slow_with_fakes"), ("-slow", "slow_with_fakes")]
        ),
        Step(
            "contract/slow-link",
            partial(commands.pytest, ["tests/libraries/contract", "-m", "slow_link"]),
            is_alone=True,
        ),
        Step("check/examples", partial(commands.check_types, "examples/typescript")),
        Step("check/typescript", partial(commands.check_types, "tests/hatchet/typescript")),
        Step("check/python", partial(commands.pytest, ["tests/hatchet/driver", "tests/hatchet/conformance"])),
        Step("check/programs", partial(commands.pytest, ["tests/hatchet/programs"])),
        # The fault lab doesn't reserve its ports, and on a full machine its nodes lose one election after the other.
        *(Step(f"liveness/{name}", partial(commands.liveness, name, n), is_alone=True) for name, n in LIVENESS.items()),
    ]


def kind_of(step: Step) -> str:
    """Returns the kind of a step. A slice has steps of one kind, so that its steps take about equally long."""
    return "alone" if step.is_alone else "contract" if step.name.startswith("contract/") else "scenarios"


def choose(arguments: list[str]) -> tuple[str, list[Step]]:
    """Returns the name of the suite, and the steps that the arguments of the script select."""
    by_name = {step.name: step for step in all_steps()}
    release = [step for name, step in by_name.items() if name not in SHORT + LONG]
    match arguments:
        case ["--short"]:
            return "sdk-short", [by_name[name] for name in SHORT]
        case ["--long"]:
            return "sdk-long", [by_name[name] for name in LONG]
        case ["--release"]:
            return "sdk-release", release
        case ["--release", "contract" | "alone" | "scenarios" as kind, shard]:
            return "sdk-release", select_shard([step for step in release if kind_of(step) == kind], shard)
    if any(argument.startswith("-") for argument in arguments):
        groups = "--short, --long, --release, --release contract|alone|scenarios K/N, --set-up and --programs"
        print(f"use one of {groups}, or parts of names", file=sys.stderr)
        sys.exit(2)
    return "sdk", select(list(by_name.values()), arguments)


def main(arguments: list[str]) -> int:
    suite, steps = choose(arguments)
    counts, reports = counts_file(suite), run_steps(steps, CACHE / "sdk")
    passed = failed = 0
    for step in steps:
        report = reports[step.name]
        good, bad = report.counts or (0, 0)
        passed += good if report.counts else not report.faults
        failed += bad or bool(report.faults)
    print(f"\nSDK suites: {passed} passed, {failed} failed, 0 skipped")
    if failed:
        print("failed steps:", *(name for name, report in reports.items() if report.faults))
    counts.write_text(f"{passed} {failed} 0\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

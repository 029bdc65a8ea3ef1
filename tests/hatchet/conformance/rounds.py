"""Tests the promises of sticky.py, features.py and worker_faults.py at the same time, in one cluster."""

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import features
import sticky
import worker_faults
from killer import NodeKiller
from processes import at_once, each
from results import Results
from sdks import GO, TYPESCRIPT, Sdk
from specs import Workflow, with_timeout
from testbed import Testbed

# Rounds begin for this many seconds while nodes are killed. If the kills have spoiled all runs of a promise by then,
# the rounds continue up to the second limit.
KILL_SECONDS, LONGEST_KILL_SECONDS = 40, 240
# Without kills, another round begins only if a promise has no verdict, for example because its runs all used one
# worker. The faults of earlier rounds still count.
MAX_CALM_ROUNDS = 3

COMMON = (
    "snippet",
    "soft-same-worker",
    "hard-same-worker",
    "parallel-tasks-on-same-worker",
    "retries-stay-on-worker",
    sticky.IDS,
    *sticky.REFUSAL_PROMISES.values(),
)
FEATURES = (features.RATE, features.EVENT, features.CRON, features.SCHEDULED, features.EQUAL, features.MESSAGE)


def promises(sdk: Sdk) -> list[str]:
    if sdk is GO:
        return [*COMMON, *FEATURES, "child-on-parents-worker"]
    return [
        *COMMON,
        *FEATURES,
        *(f"child-on-parents-worker-{way}" for way in sdk.child_ways),
        *(f"{promise}-run" for promise in sticky.REFUSAL_PROMISES.values() if sdk is TYPESCRIPT),
        *(worker_faults.WAITS, worker_faults.MOVES, worker_faults.REFUSED),
        *("webhook-worker-refused", "fan-out-100", sticky.ONE_SLOT, features.TOGETHER),
        *("limit-kept", "shared-limit-kept", "limit-cancels-older-runs"),
    ]


def _workflows(sdk: Sdk, has_kills: bool) -> list[list[Workflow]]:
    """Returns the workflows of the main workers, of the workers with one slot, and of the workers with faults."""
    # Short timeouts end the tasks whose completion the SDK has dropped. Other tasks end long before their timeout.
    # A gated task waits up to 15 s for the other runs. If its worker is then killed and the leader keeps changing, its
    # lease lasts 30 s more.
    task, parent, narrow_parent, gated = (15, 45, 12, 50) if has_kills and sdk.drops_reports else (0, 80, 30, 80)
    main = sticky.main_workflows(parent) + features.workflows(sdk)
    if sdk is GO:  # its worker declares only the workflows of its promises
        main = [flow for flow in main if not flow.limit and not flow.is_idempotent and flow.name != "batched"]
    groups = [main, sticky.one_slot_workflows(narrow_parent), [] if sdk is GO else worker_faults.workflows(gated)]
    return [with_timeout(task, group) for group in groups]


def play(sdk: Sdk, directory: Path, results: Results) -> None:
    main, one_slot, faulty = _workflows(sdk, results.has_kills)
    if sdk is GO:
        results.skip(features.EQUAL, "this version of the SDK cannot declare idempotency keys")
    with Testbed(directory, main + one_slot + faulty) as bed:
        judges = [kind(sdk, bed, results) for kind in (sticky.Sticky, features.Features, worker_faults.WorkerFaults)]
        runs, others, faults = judges
        documented = [name for snippet in sdk.snippets for name in (snippet.workflow, snippet.child) if name]
        for number in (1, 2):
            bed.start_worker(sdk, f"main-{number}", 200, number, [flow.name for flow in main] + documented)
            bed.start_worker(sdk, f"one-slot-{number}", 1, 5 - 2 * number, [flow.name for flow in one_slot])
            if faulty:
                faults.start_worker()
        bed.start_caller(sdk, 3)
        bed.wait_until_ready()

        size, fan_outs, narrow_runs, fault_runs = (6, 1, 6, 8) if results.has_kills else (10, 3, 20, 16)
        rounds = [partial(runs.round, size, fan_outs), partial(runs.refusals, size // 2), others.round]
        if sdk is not GO:
            rounds += [partial(runs.one_slot, narrow_runs), partial(faults.round, fault_runs)]
        if results.has_kills:
            with NodeKiller(bed.cluster) as killer:
                each(partial(_repeat, results, time.monotonic()), rounds)
            results.remarks += [killer.note(), f"{sum(one.repeated_calls for one in judges)} calls repeated in all"]
        else:
            for _ in range(MAX_CALM_ROUNDS):
                at_once(*rounds)
                if results.is_conclusive():
                    break
        runs.check_ids(bed.evidence.lines())
        bed.expect_workers()


def _repeat(results: Results, began: float, one_round: Callable[[], None]) -> None:
    one_round()
    while time.monotonic() - began < (KILL_SECONDS if results.is_conclusive() else LONGEST_KILL_SECONDS):
        one_round()

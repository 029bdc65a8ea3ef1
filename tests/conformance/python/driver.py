"""Usage: driver.py, with the variables CONFORMANCE_MODE (calm or kills) and LIMPET_BIN.

Prints one row for each promise, with the columns ROW, SDK, mode, promise, verdict and note.
"""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from killer import NodeKiller
from processes import install_exit_handlers
from results import Results
from testbed import Testbed, one_line
from versions import SDK_NAME

KILL_SECONDS = 40.0


async def play(testbed: Testbed, killer: NodeKiller, calm: bool) -> None:
    # These modules read the client's settings, which only exist after the cluster has started.
    import snippet
    from declarations import Workflows
    from fault_tests import FaultTests
    from feature_tests import FeatureTests
    from sticky_tests import StickyTests

    workflows = Workflows(snippet.hatchet)
    sticky, faults, features = StickyTests(testbed, workflows), FaultTests(testbed), FeatureTests(testbed, workflows)
    testbed.start_worker("main-1", 120, "main", 1)
    testbed.start_worker("main-2", 120, "main", 2)
    testbed.start_worker("one-slot-1", 1, "one-slot", 3)
    testbed.start_worker("one-slot-2", 1, "one-slot", 1)
    faults.start_worker()
    faults.start_worker()
    await asyncio.to_thread(testbed.ready)
    if calm:
        await asyncio.gather(sticky.round(10, 3, 20), faults.round(workflows, 16), features.round())
        return
    killer.begin()
    deadline = time.monotonic() + KILL_SECONDS

    async def again(one: Callable[[], Awaitable[None]]) -> None:
        while True:
            await one()
            if time.monotonic() > deadline:
                return

    await asyncio.gather(
        again(lambda: sticky.round(6, 1, 6)), again(lambda: faults.round(workflows, 8)), again(features.round)
    )
    await asyncio.to_thread(killer.stop)


def main() -> int:
    mode = os.environ.get("CONFORMANCE_MODE", "calm")
    if mode not in {"calm", "kills"}:
        print(f"CONFORMANCE_MODE {mode!r} must be calm or kills", file=sys.stderr)
        return 2
    top = Path(__file__).resolve().parents[3]
    binary = Path(os.environ.get("LIMPET_BIN", top / "bin" / "limpet"))
    calm = mode == "calm"
    install_exit_handlers()
    results = Results(strict=calm)
    testbed = Testbed(binary, top / ".cache" / "conformance" / SDK_NAME / mode, results, 30 if calm else 60)
    killer = NodeKiller(testbed.cluster)
    trouble = ""
    try:
        asyncio.run(play(testbed, killer, calm))
        if testbed.lost():
            trouble = f"{', '.join(testbed.lost())} ended"
    except Exception as err:
        trouble = one_line(err)
    finally:
        testbed.close()
    retried = f"{results.retried} client calls repeated in all" if results.retried else ""
    more = "; ".join(part for part in (killer.note(), retried, killer.fault, trouble) if part)
    print("\n".join(results.rows(SDK_NAME, mode, more)))
    return 1 if trouble or killer.fault else 0


if __name__ == "__main__":
    status = main()
    # Don't wait for the threads of the SDK, but write all output.
    sys.stdout.flush()
    sys.exit(status)

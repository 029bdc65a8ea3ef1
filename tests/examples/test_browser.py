import contextlib
import os
import signal
from pathlib import Path

from processes import is_ours, signal_group, until
from testbed import BROWSER, Testbed


def descendants(pid: int) -> list[int]:
    children: list[int] = []
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):  # The thread has ended.
            children += map(int, path.read_text().split())
    return [process for child in children for process in (child, *descendants(child))]


def test_the_browser_stays_logged_in(bed: Testbed) -> None:
    port = bed.cluster.base_port + 31
    bed.start_server("shop", BROWSER / "shop.py", port)

    def browsers(worker: str) -> list[int]:
        processes = descendants(bed.processes[worker].pid)
        return [pid for pid in processes if is_ours(pid, "--remote-debugging-pipe") and not is_ours(pid, "--type=")]

    bed.start_workers(["shopper-1"], BROWSER / "shopper.py", SHOP_URL=f"http://127.0.0.1:{port}")
    assert bed.call("shopper/ada/add", "tea") == ["tea"]
    (first,) = browsers("shopper-1")
    assert bed.call("shopper/ada/add", "<b>jam|</b>") == ["tea", "<b>jam|</b>"]
    assert browsers("shopper-1") == [first]

    # Ctrl-C sends the signal to the whole process group.
    bed.start_workers(["shopper-2"], BROWSER / "shopper.py", SHOP_URL=f"http://127.0.0.1:{port}")
    signal_group(bed.processes["shopper-1"], signal.SIGINT)
    assert bed.processes["shopper-1"].wait(120) == 0, bed.log("shopper-1")
    assert not is_ours(first, "--remote-debugging-pipe")
    assert bed.call("shopper/ada/basket") == ["tea", "<b>jam|</b>"]

    (second,) = browsers("shopper-2")
    os.kill(second, signal.SIGKILL)
    until("the end of Chromium", 60, lambda: not Path(f"/proc/{second}").exists())
    assert bed.call("shopper/ada/basket") == ["tea", "<b>jam|</b>"]
    assert bed.log("shop").count("has logged in") == 1

    bed.cluster.ask("key", "release", "shopper/ada")
    until("close", 60, lambda: not browsers("shopper-2"))

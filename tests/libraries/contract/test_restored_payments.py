"""A backup is restored in the middle of 100 timers that pay."""

import json
import subprocess

import limpet
import pytest
from driver import wait_until
from paying_worker import Invoice, app

KEYS = 100


@pytest.mark.slow
def test_restored_timers_pay_no_second_time(new_bed):
    with new_bed() as bed:
        run, bank, backup = bed.cluster.run, bed.store / "bank", str(bed.store / "backup")
        bank.touch()

        def allow(count):
            (next_limit := bed.store / "next").write_text(str(count))
            next_limit.replace(bed.store / "payable")

        def payments():
            return [line.split() for line in bank.read_text().splitlines()]

        def statuses():
            lines = map(json.loads, run("key", "export", "invoice").splitlines())
            return {int(line["key"]): line["state"]["status"] for line in lines if not line.get("timers")}

        allow(30)
        with bed.cluster.worker(app, env=bed.env):
            timer = {"name": "due", "method": "charge", "due": "2020-01-01T00:00:00Z"}
            bed.import_keys(*({"class": "invoice", "key": str(n), "state": {}, "timers": [timer]} for n in range(KEYS)))
            wait_until(lambda: len(statuses()) == 30, "30 timers have paid")
            run("snapshot", "save", backup)
            allow(70)
            wait_until(lambda: len(statuses()) == 70, "70 timers have paid")
            run("snapshot", "restore", backup, "--yes")
            allow(KEYS)

            wait_until(lambda: len(bed.ask("step", "held")) == 70, "all restored timers are held")
            assert len(payments()) == 70
            check = subprocess.run(
                [bed.cluster.program, "check"], env=bed.cluster.env, capture_output=True, check=False
            )
            assert b"70 call(s) that are held after a restore" in check.stdout
            assert limpet.blocking.call(Invoice.key("99").status) == "open"

            paid = {step_id for _, step_id in payments()}
            run("step", "interrupt", *(c["run"] for c in bed.ask("step", "held") if c["step_id"] in paid), "--yes")
            run("step", "release", "--all", "--yes")
            wait_until(lambda: len(statuses()) == KEYS, "all timers have ended")
            assert sorted(int(key) for key, _ in payments()) == list(range(KEYS))
            assert statuses() == {n: "interrupted" if 30 <= n < 70 else "paid" for n in range(KEYS)}

"""The steps of scripts/conformance.sh, which describes the arguments."""

import sys
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import keys
import rounds
import ruby_sdk
from durable import driver as durable
from durable.proxies import PROXIES
from results import Results, Row
from runner import Report, Step, counts_file, run_steps, select, select_shard
from sdks import CACHE, GO, PYTHON, PYTHON_1, TYPESCRIPT, Sdk
from table import print_table, write_tsv

Play = Callable[[Path, Results], None]


def step(name: str, sdk: str, mode: str, promises: Iterable[str], play: Play) -> Step:
    """Returns a step that has a row for each promise. It fails unless each row is kept or an expected skip."""

    def run(directory: Path, report: Report) -> None:
        results = Results(sdk, mode, promises)
        try:
            play(directory, results)
        finally:
            report.rows = results.rows()
            kept = sum(row.verdict == "kept" for row in report.rows)
            report.figures.append(f"{kept} of {len(report.rows)} promises kept")
            if skips := sum(row.is_expected_skip for row in report.rows):
                report.figures.append(f"{skips} n/a as expected")
            report.faults += [f"{row.promise}: {row.verdict}: {row.note}" for row in report.rows if row.has_failed]

    return Step(name, run)


def sticky_step(name: str, sdk: Sdk, mode: str) -> Step:
    return step(name, sdk.name, mode, rounds.promises(sdk), partial(rounds.play, sdk))


def keys_step(name: str, sdk: Sdk, mode: str) -> Step:
    return step(name, sdk.name, mode, keys.PROMISES, partial(keys.play, sdk))


def durable_step(sdk: Sdk, mode: str) -> Step:
    def play(directory: Path, results: Results) -> None:
        durable.play(sdk.command("durable_worker"), directory, results)

    return step(f"durable-{sdk.name}/{mode}", sdk.name, mode, durable.promises(mode), play)


def all_steps(proxies: Iterable[str]) -> list[Step]:
    """Returns the steps, the longest first."""
    full = (PYTHON, PYTHON_1, TYPESCRIPT)
    steps = [durable_step(sdk, proxy) for proxy in proxies for sdk in full]
    for mode in ("kills", "calm"):
        steps += [durable_step(sdk, mode) for sdk in (*full, GO)]
        steps += [sticky_step(f"{sdk.name}/{mode}", sdk, mode) for sdk in (*full, GO)]
        steps.append(step(f"durable-ruby/{mode}", "ruby", mode, durable.promises(mode), ruby_sdk.play_durable))
        steps.append(step(f"ruby/{mode}", "ruby", mode, ruby_sdk.PROMISES, ruby_sdk.play))
        steps += [keys_step(f"keys-{sdk.name}/{mode}", sdk, mode) for sdk in full]
    return [*steps, step("ruby-wire/calm", "ruby-wire", "calm", ruby_sdk.WIRE_PROMISES, ruby_sdk.play_wire)]


def choose(arguments: list[str]) -> list[Step]:
    """Returns the steps that the arguments of the script select."""
    if arguments[:1] == ["--shard"]:
        return select_shard(all_steps([]), " ".join(arguments[1:]))
    proxies = [proxy for proxy in PROXIES if any(proxy.removesuffix("-http") in part for part in arguments)]
    return select(all_steps(proxies), arguments)


def main(arguments: list[str]) -> int:
    steps, counts = choose(arguments), counts_file("conformance")
    # One of these steps can fill a core. With more steps than cores, runs miss their time limits without any fault.
    reports, rows = run_steps(steps, CACHE / "conformance", steps_per_core=1), []
    for name in (step.name for step in steps):
        report = reports[name]
        sdk, mode = name.removeprefix("durable-").removeprefix("keys-").split("/")
        note = " ".join(f"{name}: {report.error}".split()) if report.error else name
        rows += [*report.rows, Row(sdk, mode, "driver", "broken" if report.error else "kept", note)]
    print()
    print_table(rows)
    write_tsv(rows, CACHE / "conformance.tsv")
    skips = [f"{row.sdk}/{row.mode} {row.promise}: n/a as expected\n" for row in rows if row.is_expected_skip]
    (skipped_folder := counts.parent.with_name("skipped")).mkdir(exist_ok=True)
    (skipped_folder / counts.name).write_text("".join(skips))
    failed, skipped = sum(row.has_failed for row in rows), len(skips)
    print(f"\nconformance: {len(rows) - failed - skipped} kept, {failed} failed, {skipped} n/a as expected")
    counts.write_text(f"{len(rows) - failed - skipped} {failed} {skipped}\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Explains from the workers' records whether the SDK or the cluster has let a task reach its execution timeout."""

from collections.abc import Mapping
from typing import Any

from evidence import Line, dropped_runs


def explain_timeouts(tasks: list[dict[str, Any]], lines: list[Line], killed_at: Mapping[str, float]) -> list[str]:
    """Returns a sentence for each task that has timed out.

    tasks is the list that `limpet run get` prints, and lines include the records of the run and of its children.
    killed_at contains the Unix time at which each killed worker died.
    """
    return [
        f"task {task['name']} timed out because {_cause(task, lines, killed_at)}"
        for task in tasks
        if _has_timed_out(task)
    ]


def dropped_children(task: dict[str, Any], lines: list[Line]) -> list[str]:
    """Returns the children that a task awaited until its timeout, because the SDK had dropped their completion.

    A child that has completed doesn't count: its report reached the cluster, which then had to tell the parent.
    """
    if not _has_timed_out(task):
        return []
    earlier = [line for line in lines if line.at <= int(task["finished_ms"]) / 1000]
    if any(line.task_run == task["id"] and line.event == "end" for line in earlier):
        return []
    incomplete = {child["id"] for child in task.get("children", []) if child["status"] != "COMPLETED"}
    return sorted(incomplete & dropped_runs(earlier))


def _has_timed_out(task: dict[str, Any]) -> bool:
    return "Task exceeded timeout" in task.get("error", "")


def _cause(task: dict[str, Any], lines: list[Line], killed_at: Mapping[str, float]) -> str:
    ended_at = int(task["finished_ms"]) / 1000
    attempt = (task["id"], task.get("attempt", 0))
    latest = {line.event: line for line in lines if (line.task_run, line.attempt) == attempt and line.at <= ended_at}
    if "begin" not in latest:
        return "no worker began its last attempt: the cluster lost the task"
    worker = latest["begin"].name
    if "acknowledged" in latest:
        return f"the cluster lost the completion that it had acknowledged to {worker}"
    if killed_at.get(worker, ended_at) < ended_at:
        return f"the cluster left it with {worker}, which had been dead for {ended_at - killed_at[worker]:.0f} s"
    if "dropped" in latest:
        return f"the SDK of {worker} dropped its completion"
    if "end" in latest:
        return f"it ended on {worker}, whose records have no answer to its completion"
    if children := dropped_children(task, lines):
        return f"it waited for its child {children[0]}, whose completion the SDK dropped"
    return f"it was still running on {worker}"

"""Explains from the workers' records whether the SDK or the cluster has let a task reach its execution timeout."""

from collections.abc import Mapping
from typing import Any

from evidence import Line


def explain_timeouts(tasks: list[dict[str, Any]], lines: list[Line], killed_at: Mapping[str, float]) -> list[str]:
    """Returns a sentence for each task that has timed out.

    tasks is the list that `limpet run get` prints, and lines are the records of the run. killed_at contains the Unix
    time at which each killed worker died.
    """
    return [
        f"task {task['name']} timed out because {_cause(task, lines, killed_at)}"
        for task in tasks
        if "Task exceeded timeout" in task.get("error", "")
    ]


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
    return f"it was still running on {worker}"

"""Runs snippet_1.py with the SDK 1. Usage: run_snippet.py worker NAME, or run_snippet.py run.

The second form starts a run, and exits with status 1 if its tasks and its child used different workers.
"""

import sys

from snippet_1 import hatchet, sticky_child_workflow, sticky_workflow


def run() -> bool:
    """Reports whether a run and its child stayed on one worker."""
    ref = sticky_workflow.run(wait_for_result=False)
    places = {task: output["worker"] for task, output in ref.result().items()}
    # The example ignores the result of the child.
    parent = hatchet.runs.get_details(ref.workflow_run_id).task_runs["step2"].external_id
    (child,) = sticky_child_workflow.list_runs(parent_task_external_id=parent)
    places["child"] = hatchet.runs.get_run_ref(child.workflow_run_external_id).result()["child"]["worker"]
    is_kept = len(places) == 4 and len(set(places.values())) == 1 and all(places.values())
    where = ", ".join(f"{task} on {worker}" for task, worker in places.items())
    print(f"{'kept  ' if is_kept else 'SPREAD'}  {sticky_workflow.name}: {where}", flush=True)
    return is_kept


if __name__ == "__main__":
    if sys.argv[1] == "worker":
        hatchet.worker(sys.argv[2], slots=10, workflows=[sticky_workflow, sticky_child_workflow]).start()
    else:
        sys.exit(0 if run() else 1)

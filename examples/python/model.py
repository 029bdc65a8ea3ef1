"""A model that stays in its worker until the run has ended.

"model.py worker NAME" starts a worker, and "model.py" asks the model.
"""

import sys

from hatchet_sdk import Context, Hatchet
from pydantic import BaseModel


class EndedRun(BaseModel):
    run_id: str
    reason: str  # completed, failed, cancelled or moved


hatchet = Hatchet()
models: dict[str, bytearray] = {}  # in the memory of this worker, by run

answer = hatchet.workflow(name="answer", sticky="HARD")


@answer.task()
def load(input: None, ctx: Context) -> dict[str, int]:
    models[ctx.workflow_run_id] = bytearray(20_000_000)
    return {"megabytes": 20}


@answer.task(parents=[load])
def ask(input: None, ctx: Context) -> dict[str, str]:
    size = len(models[ctx.workflow_run_id]) // 1_000_000
    return {"text": f"a model of {size} MB was here"}


@hatchet.task(name="free", sticky="HARD", input_validator=EndedRun)
def free(input: EndedRun, ctx: Context) -> dict[str, int]:
    models.pop(input.run_id, None)  # the run can be unknown, for example after a restart of the worker
    return {"models": len(models)}


if __name__ == "__main__":
    if sys.argv[1:2] == ["worker"]:
        hatchet.worker(sys.argv[2], workflows=[answer, free]).start()
    else:
        print(answer.run()["ask"]["text"])

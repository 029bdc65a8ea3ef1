"""Runs each library's table of ordinary values and habits with real nodes, in a program that serves and calls them."""

import json
import os
import subprocess
import sys

import pytest
from driver import ROOT

pytestmark = [pytest.mark.needs_nodes, pytest.mark.slow]

FOLDER = "./tests/libraries/contract"
PROGRAMS = {
    "python": ["env", f"PYTHONPATH={ROOT / 'sdk/python'}", sys.executable, f"{FOLDER}/value_program.py"],
    "typescript": ["node", "sdk/typescript/test/programs/values.mjs"],
}
TIMEOUT_SECONDS = 180


def test_rows_have_their_expected_outcomes(new_bed, language, tmp_path):
    command, file = PROGRAMS.get(language, [tmp_path / "program"]), tmp_path / "rows.json"
    if language == "go":
        source = f"{FOLDER}/value_program"
        subprocess.run(["go", "build", "-trimpath", "-o", *command, source], cwd=ROOT, check=True)
    with new_bed() as bed:
        env = {"PATH": os.environ["PATH"], **bed.cluster.env}
        subprocess.run([*command, file], cwd=ROOT, env=env, timeout=TIMEOUT_SECONDS, check=True)
    rows = json.loads(file.read_text())
    assert rows and {name: row for name, row in rows.items() if row["got"] != row["want"]} == {}

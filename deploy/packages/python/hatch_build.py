"""The version and the program of a wheel. pyproject.toml describes the variables. Python 3.8 must be able to run it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface  # type: ignore[import-not-found]

ROOT = Path(__file__).resolve().parents[3]


def version() -> str:
    """Returns the version of the program as Python writes it, such as 0.1.0.dev0."""
    source = (ROOT / "cmd/limpet/version.go").read_text(encoding="utf-8")
    release: str = os.environ.get("LIMPET_VERSION") or re.findall(r'const release = "(.+)"', source)[0]
    return release.replace("-dev", ".dev0")


class ProgramHook(BuildHookInterface):  # type: ignore[misc]
    """Adds the program limpet to the wheel."""

    _directory: str | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = os.environ.get("LIMPET_PROGRAM") or self._build_program()
        if program == "none":
            return
        build_data["pure_python"] = False
        notices = os.environ.get("LIMPET_NOTICES") or self._write_notices()
        build_data["force_include"][notices] = "limpet/THIRD-PARTY-NOTICES"
        build_data["shared_scripts"] = {program: "limpet.exe" if program.endswith(".exe") else "limpet"}
        if platform := os.environ.get("LIMPET_PLATFORM_TAG"):
            build_data["tag"] = f"py3-none-{platform}"
        else:
            build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        if self._directory:
            shutil.rmtree(self._directory)

    def _build_program(self) -> str:
        go = shutil.which("go")
        if go is None:
            self.app.display_warning("Go is not installed, so the package contains the library without the program")
            return "none"
        program = self._temporary_path("limpet.exe" if os.name == "nt" else "limpet")
        # The flags are the same as in the Makefile, so that both share Go's build cache.
        command = [go, "build", "-trimpath", "-tags=grpcnotrace", "-ldflags=-s -w", "-o", program]
        if not _git_can_read_sources():
            command.append("-buildvcs=false")
        if subprocess.call([*command, "./cmd/limpet"], cwd=ROOT, env=_go_environment(go)) != 0:
            raise RuntimeError("Go can't build the program limpet; set LIMPET_PROGRAM=none to install only the library")
        return program

    def _write_notices(self) -> str:
        go = shutil.which("go")
        if go is None:
            raise RuntimeError("Go is needed to collect the licences; install it, or name their file in LIMPET_NOTICES")
        notices = self._temporary_path("THIRD-PARTY-NOTICES")
        command = [go, "run", "-trimpath", "./scripts/tools/notices", "-o", notices]
        subprocess.check_call(command, cwd=ROOT, env=_go_environment(go))
        return notices

    def _temporary_path(self, name: str) -> str:
        self._directory = self._directory or tempfile.mkdtemp()
        return os.path.join(self._directory, name)


def _go_environment(go: str) -> dict[str, str]:
    """Returns the environment for Go, which selects an older release if the installed one is too new."""
    template = (ROOT / "scripts/toolchain.tmpl").read_text(encoding="utf-8")
    older = subprocess.run([go, "list", "-f", template, "unsafe"], cwd=ROOT, stdout=subprocess.PIPE, text=True).stdout
    return {**os.environ, "CGO_ENABLED": "0", **({"GOTOOLCHAIN": older.strip()} if older.strip() else {})}


def _git_can_read_sources() -> bool:
    git = shutil.which("git")
    return git is not None and subprocess.run([git, "rev-parse", "HEAD"], cwd=ROOT, capture_output=True).returncode == 0

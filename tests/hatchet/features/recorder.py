"""Records answers of the cluster, which `make suite NAME=sdk-gaps` compares with the models of all SDKs."""

import importlib
import json
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc
import hatchet_sdk
from harness import PATIENCE, Scene
from hatchet_sdk import Hatchet
from hatchet_sdk.clients.rest.api_client import ApiClient
from hatchet_sdk.connection import new_conn


class Recorder:
    """Records all successful HTTP calls of the SDK in this process, in the format of tests/hatchet/check/answers.go."""

    def __init__(self) -> None:
        self.answers: list[dict[str, Any]] = []
        send = ApiClient.call_api

        def call_api(client: ApiClient, method: str, url: str, *args: Any, **options: Any) -> Any:
            response = send(client, method, url, *args, **options)
            if response.status == 200 and "json" in response.getheader("content-type", ""):
                self.answers.append({"request": f"{method} {urlsplit(url).path}", "body": json.loads(response.read())})
            return response

        ApiClient.call_api = call_api

    def read_other_routes(self, scene: Scene) -> None:
        """Reads the sample runs through the routes that only the SDKs for other languages use."""
        config = scene.hatchet.config
        tenant, stable = f"tenants/{config.tenant_id}", f"stable/tenants/{config.tenant_id}"
        paths = [f"{tenant}/events", f"{tenant}/events/keys", f"{tenant}/queue-metrics", f"{stable}/events/keys"]
        paths.append(f"workflows/{scene.flows.limited.get_id()}/metrics")
        for run in scene.run_ids.values():
            paths += [f"{tenant}/workflow-runs/{run}/shape", f"stable/workflow-runs/{run}/status"]
            paths += [f"stable/workflow-runs/{run}/task-events"]
        paths.append(f"{stable}/durable-tasks/{scene.run_ids['evicted']}")
        with scene.hatchet.runs.client() as client:
            for path in paths:
                url = f"{config.server_url}/api/v1/{path}"
                response = client.call_api("GET", url, {"Authorization": f"Bearer {config.token}"})
                assert response.status == 200, f"{path}: {response.status} {response.read()}"

    def find_unimplemented_methods(self, hatchet: Hatchet) -> None:
        """Sends an empty request to each unary gRPC method, because a contract does not show which are served."""
        root = Path(hatchet_sdk.__file__).parent
        with new_conn(hatchet.config, False) as channel:
            for path in sorted(root.rglob("*_pb2.py")):
                module = importlib.import_module(".".join(path.relative_to(root.parent).with_suffix("").parts))
                for service in module.DESCRIPTOR.services_by_name.values():
                    for method in service.methods:
                        if method.client_streaming or method.server_streaming:
                            continue
                        name = f"{service.full_name}/{method.name}"
                        token = [("authorization", f"bearer {hatchet.config.token}")]
                        if (
                            channel.unary_unary(f"/{name}").future(b"", PATIENCE, token).code()
                            == grpc.StatusCode.UNIMPLEMENTED
                        ):
                            self.answers.append({"unimplemented": name})

    def write(self, path: Path) -> None:
        path.write_text(json.dumps(self.answers))

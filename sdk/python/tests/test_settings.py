"""How a program finds its cluster."""

import base64
import json
import os

import pytest
from limpet import ClusterError
from limpet._base._settings import Tls, read_environment


def token(address):
    claims = json.dumps({"grpc_broadcast_address": address, "server_url": "http://token:8888"})
    return f"e30.{base64.urlsafe_b64encode(claims.encode()).decode().rstrip('=')}.c2ln"


OWN, SDK, DEV = token("own:1"), token("ipv4:10.0.0.1:1,10.0.0.2:1"), token("dev:1")


@pytest.fixture
def read(monkeypatch, tmp_path):
    def read_with(**variables):
        for name in [name for name in os.environ if name.startswith(("LIMPET_", "HATCHET_"))]:
            monkeypatch.delenv(name)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        return read_environment()

    monkeypatch.chdir(tmp_path)
    return read_with


def test_variables_of_the_sdk_come_first(read):
    settings = read(LIMPET_TOKEN=OWN, HATCHET_CLIENT_TOKEN=SDK)
    assert (settings.token, settings.addresses) == (SDK, ("10.0.0.1:1", "10.0.0.2:1"))
    assert read(LIMPET_TOKEN=OWN, HATCHET_CLIENT_TOKEN="").token == OWN
    assert read(LIMPET_TOKEN=OWN, LIMPET_ADDR="a:1", HATCHET_CLIENT_HOST_PORT="[::1]:2").addresses == ("[::1]:2",)


@pytest.mark.parametrize(
    ("variables", "want"),
    [
        ({"LIMPET_TOKEN": OWN}, None),
        ({"LIMPET_TOKEN": OWN, "LIMPET_URL": "https://a"}, Tls()),
        ({"LIMPET_TOKEN": OWN, "LIMPET_URL": "https://a", "LIMPET_TLS": "false"}, None),
        ({"LIMPET_TOKEN": OWN, "LIMPET_TLS_CA": "ca.crt"}, Tls("ca.crt")),
        ({"HATCHET_CLIENT_TOKEN": SDK}, Tls()),
        ({"HATCHET_CLIENT_TOKEN": SDK, "HATCHET_CLIENT_TLS_STRATEGY": "none", "LIMPET_TLS": "true"}, None),
    ],
)
def test_tls(read, variables, want):
    assert read(**variables).tls == want


def test_env_file_from_windows_yields_to_the_environment(read, tmp_path):
    text = f'\ufeffHATCHET_CLIENT_TOKEN="{SDK}"\r\n# a comment\r\nexport HATCHET_CLIENT_NAMESPACE=Team\r\n'
    (tmp_path / ".env").write_bytes(text.encode())
    assert (read().token, read().namespace) == (SDK, "team_")
    assert read(HATCHET_CLIENT_NAMESPACE="other_").namespace == "other_"


def test_token_of_limpet_dev_goes_only_to_its_own_cluster(read, tmp_path):
    (tmp_path / ".limpet-dev").mkdir()
    (tmp_path / ".limpet-dev/env").write_text(f"LIMPET_TOKEN='{DEV}'\nLIMPET_URL=http://dev:2\n")
    assert read().token == read(LIMPET_URL="http://dev:2").token == DEV
    assert read(LIMPET_TOKEN=OWN).addresses == ("own:1",)
    for other in ({"LIMPET_URL": "http://other"}, {"LIMPET_ADDR": "other:1"}):
        with pytest.raises(ClusterError, match="LIMPET_TOKEN is not set"):
            read(**other)


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("LIMPET_TOKEN", "secret", "^LIMPET_TOKEN is malformed: must be a token from `limpet token create`$"),
        ("LIMPET_URL", "node:8888", "LIMPET_URL is 'node:8888': must begin with http"),
        ("LIMPET_ADDR", "node:99999", "is 'node:99999': must be host:port"),
        ("LIMPET_TLS", "perhaps", "LIMPET_TLS is 'perhaps': must be true or false"),
        ("HATCHET_CLIENT_TLS_STRATEGY", "ssl", "is 'ssl': must be none, tls or mtls"),
    ],
)
def test_wrong_variable(read, name, value, message):
    with pytest.raises(ClusterError, match=message):
        read(**{"LIMPET_TOKEN": OWN, name: value})

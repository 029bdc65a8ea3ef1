"""Where the cluster is, and how to reach it.

The variables of the published SDK come first, then those that begin with LIMPET_, and then the file of a `limpet dev`
that runs in the current folder. Files such as .env can set all these variables.
"""

import base64
import json
import logging
import os
import re
import shlex
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from limpet._base._pem import pem_file
from limpet._errors import ClusterError

_SDK = "HATCHET_CLIENT_"
_ENV_FILES = (".env", ".env.hatchet", ".env.dev", ".env.local")  # those of the SDK; a later one wins
_DEV_FILE = Path(".limpet-dev", "env")


@dataclass(frozen=True)
class Tls:
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    server_name: str = ""

    def context(self, *, http2: bool) -> ssl.SSLContext:
        try:
            if self.ca_file:
                with pem_file(self.ca_file) as authorities:
                    context = ssl.create_default_context(cafile=authorities)
            else:
                context = ssl.create_default_context()
            if self.cert_file:
                with pem_file(self.cert_file) as certificate, pem_file(self.key_file or self.cert_file) as key:
                    context.load_cert_chain(certificate, key)
        except OSError as error:
            files = ", ".join(filter(None, [self.ca_file, self.cert_file, self.key_file]))
            raise ClusterError(f"can't use the TLS files {files}: {error}") from error
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # gRPC's libraries accept more certificates
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # like Go, trust a listed intermediate authority
        context.set_alpn_protocols(["h2" if http2 else "http/1.1"])
        return context


@dataclass(frozen=True)
class Health:
    """The settings of a worker's health server."""

    host: str
    port: int
    max_blocked_seconds: float


@dataclass(frozen=True)
class Settings:
    token: str = field(repr=False)
    addresses: tuple[str, ...]
    url: str
    tls: Tls | None
    namespace: str = ""
    is_under_agent: bool = False
    labels: Mapping[str, str] = field(default_factory=dict)
    health: Health | None = None
    max_tasks: int | None = None
    disk: str = ""
    # The lines of this logger and its descendants are stored with the run that logs them.
    captured_logger: logging.Logger | None = field(default_factory=logging.getLogger)

    def qualify(self, name: str) -> str:
        """Adds the namespace, unless the name begins with it."""
        return name if name.startswith(self.namespace) else self.namespace + name


def all_variables() -> dict[str, str]:
    """Returns the variables of the environment and of the files. Empty ones count as unset."""
    files = [name for name in _ENV_FILES if os.path.isfile(name)]
    variables: dict[str, str | None] = {}
    if files:
        from dotenv import dotenv_values

        for name in files:
            variables |= {key.upper(): value for key, value in dotenv_values(name, encoding="utf-8-sig").items()}
    variables |= {key.upper(): value for key, value in os.environ.items()}
    return {key: value.strip() for key, value in variables.items() if value and value.strip()}


def read_environment() -> Settings:
    found = all_variables()
    # The token of `limpet dev` must not go to an address that the user has set.
    if not found.keys() & {f"{_SDK}TOKEN", f"{_SDK}HOST_PORT", "LIMPET_TOKEN", "LIMPET_ADDR"} and _DEV_FILE.is_file():
        dev = parse_dev_file(_DEV_FILE.read_text())
        if found.get("LIMPET_URL") in (None, dev.get("LIMPET_URL")):
            found |= dev
    return read_variables(found)


def wants_companion(settings: Settings) -> bool:
    """LIMPET_COMPANION concerns the process, so it also applies to settings that don't come from the environment."""
    return _parse(all_variables(), "LIMPET_COMPANION", bool, True) and not settings.is_under_agent


def default_disk(settings: Settings) -> str:
    """Like LIMPET_COMPANION, LIMPET_DISK applies to all settings. It also overrides the disk of `limpet dev`."""
    return all_variables().get("LIMPET_DISK") or settings.disk


def parse_dev_file(text: str) -> dict[str, str]:
    pairs = (word.partition("=") for word in shlex.split(text, comments=True))
    return {name: value for name, _, value in pairs if value}


def read_variables(variables: Mapping[str, str]) -> Settings:
    def get(*names: str) -> str:
        return next((variables[name] for name in names if variables.get(name)), "")

    token_name = f"{_SDK}TOKEN" if get(f"{_SDK}TOKEN") else "LIMPET_TOKEN"
    if not (token := get(token_name)):
        raise ClusterError(
            "LIMPET_TOKEN is not set, and there is no .limpet-dev/env: "
            "set LIMPET_URL and LIMPET_TOKEN, or run `limpet dev` in this folder"
        )
    claims = read_claims(token, token_name)
    if (url := get("LIMPET_URL")) and not re.match(r"https?://[^/]", url):
        raise ClusterError(f"LIMPET_URL is {url!r}: must begin with http:// or https://")
    url = (get(f"{_SDK}SERVER_URL") or url or claims.get("server_url", "")).rstrip("/")
    namespace = get(f"{_SDK}NAMESPACE").lower()
    health = f"{_SDK}WORKER_HEALTHCHECK_"
    return Settings(
        token=token,
        addresses=parse_addresses(get(f"{_SDK}HOST_PORT", "LIMPET_ADDR") or claims.get("grpc_broadcast_address", "")),
        url=url,
        # With the token of the published SDK, the default is that SDK's.
        tls=_read_tls(variables, default=token_name != "LIMPET_TOKEN" or url.startswith("https:")),
        namespace=namespace and namespace.removesuffix("_") + "_",
        is_under_agent=bool(get("LIMPET_AGENT")),
        labels=_parse(variables, f"{_SDK}WORKER_PRESET_LABELS", dict, {}),
        health=Health(
            get(f"{health}BIND_ADDRESS").replace("none", "").replace("None", ""),
            _parse(variables, f"{health}PORT", int, 8001),
            _parse(variables, f"{health}EVENT_LOOP_BLOCK_THRESHOLD", float, 5.0),
        )
        if _parse(variables, f"{health}ENABLED", bool, False)
        else None,
        max_tasks=_parse(variables, f"{_SDK}TERMINATE_WORKER_AFTER_NUM_TASKS", int, None),
        disk=get("LIMPET_DISK"),
        captured_logger=None if _parse(variables, f"{_SDK}DISABLE_LOG_CAPTURE", bool, False) else logging.getLogger(),
    )


def _read_tls(variables: Mapping[str, str], *, default: bool) -> Tls | None:
    def get(sdk_name: str, own_name: str) -> str:
        return variables.get(f"{_SDK}TLS_{sdk_name}") or variables.get(f"LIMPET_TLS_{own_name}", "")

    strategy = variables.get(f"{_SDK}TLS_STRATEGY", "")
    if strategy not in ("", "none", "tls", "mtls"):
        raise ClusterError(f"{_SDK}TLS_STRATEGY is {strategy!r}: must be none, tls or mtls")
    tls = Tls(
        get("ROOT_CA_FILE", "CA"),
        get("CERT_FILE", "CLIENT_CERT"),
        get("KEY_FILE", "CLIENT_KEY"),
        get("SERVER_NAME", "SERVER_NAME"),
    )
    is_on = strategy != "none" if strategy else _parse(variables, "LIMPET_TLS", bool, default or tls != Tls())
    return tls if is_on else None


def _parse(variables: Mapping[str, str], name: str, kind: type[Any], default: Any) -> Any:
    if not (text := variables.get(name)):
        return default
    truths = dict.fromkeys(["1", "true", "t", "yes", "y", "on"], True)
    truths |= dict.fromkeys(["0", "false", "f", "no", "n", "off"], False)
    try:
        if kind is bool:
            return truths[text.lower()]
        if kind is dict:
            return {key: str(value) for key, value in json.loads(text).items()}
        return kind(text.removesuffix("s"))
    except (LookupError, ValueError, AttributeError):
        allowed = {bool: "true or false", dict: "a JSON object"}.get(kind, "a number")
        raise ClusterError(f"{name} is {text!r}: must be {allowed}") from None


def read_claims(token: str, field_name: str = "the token") -> dict[str, Any]:
    """Decodes a token without checking its signature. Errors must not quote a token."""
    try:
        if re.fullmatch(r"[\w-]+\.[\w-]+=*\.[\w-]*=*", token, re.ASCII):
            return dict(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "==")))
    except (ValueError, TypeError):
        pass
    raise ClusterError(f"{field_name} is malformed: must be a token from `limpet token create`")


def parse_addresses(text: str) -> tuple[str, ...]:
    """Parses host:port, or a list with commas, with an optional scheme of gRPC."""
    listed = re.sub(r"^(ipv4:|ipv6:|dns:(//[^/]*/)?)(?!\d+$)", "", text.strip())
    addresses = tuple(address.strip() for address in listed.split(",") if address.strip())
    try:
        for address in addresses or [""]:
            split_address(address)
    except ValueError:
        raise ClusterError(f"the gRPC address is {text!r}: must be host:port; set it in LIMPET_ADDR") from None
    return addresses


def split_address(address: str) -> tuple[str, int]:
    match = re.fullmatch(r"(?:\[([^\]]+)\]|([^:/\s]+))(?::(\d{1,5}))?", address)
    if not match or int(match[3] or 0) > 65535:
        raise ValueError("must be host:port")
    return match[1] or match[2], int(match[3] or 443)

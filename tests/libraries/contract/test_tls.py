"""Each library accepts the TLS files and the proxies that docs/cluster/tls.md promises."""

import asyncio
import contextlib
import ssl
import subprocess
import textwrap
from pathlib import Path

import pytest
from driver import step, unique_class
from limpet._wire.thread import submit, wire_loop

pytestmark = [pytest.mark.needs_nodes, pytest.mark.slow]

VARIABLES = {"ca": ("ROOT_CA_FILE", "CA"), "cert": ("CERT_FILE", "CLIENT_CERT"), "key": ("KEY_FILE", "CLIENT_KEY")}


@pytest.fixture(scope="module")
def bed(new_bed):
    with new_bed(tls="mtls") as started:
        yield started


@pytest.fixture
def files(bed):
    return {kind: Path(bed.cluster.env[f"HATCHET_CLIENT_TLS_{name}"]) for kind, (name, _) in VARIABLES.items()}


def using(**files):
    env = {}
    for kind, file in files.items():
        sdk_name, own_name = VARIABLES[kind]
        env[f"HATCHET_CLIENT_TLS_{sdk_name}"] = env[f"LIMPET_TLS_{own_name}"] = str(file)
    return env


def openssl(*arguments):
    subprocess.run(["openssl", *arguments], check=True, capture_output=True)


def call_with(bed, language, env):
    """Makes a call with a worker and a caller that have the variables, and returns the worker's output."""
    with bed.worker(language, cls := unique_class(), env=env) as worker:
        caller = bed.new_caller(language, bed.cluster.env | env)
        assert caller.lines(bed.key_of(cls), "run", step("add", "a")) == ["a"]
    return worker.output()


@pytest.mark.parametrize("key_command", [["ec"], ["pkcs8", "-topk8", "-nocrypt"]], ids=["sec1", "pkcs8"])
def test_der_files(bed, language, files, tmp_path, key_command):
    for kind, file in files.items():
        openssl(*(key_command if kind == "key" else ["x509"]), "-in", file, "-outform", "der", "-out", tmp_path / kind)
    assert "grpcio" not in call_with(bed, language, using(**{kind: tmp_path / kind for kind in files}))


def test_indented_windows_text(bed, language, files, tmp_path):
    for kind, file in files.items():
        encoding = "utf-8-sig" if kind == "cert" else "utf-16"
        (tmp_path / kind).write_text(textwrap.indent(file.read_text(), "  "), encoding, newline="\r\n")
    assert "grpcio" not in call_with(bed, language, using(**{kind: tmp_path / kind for kind in files}))


def test_certificate_and_key_in_one_file(bed, language, files, tmp_path):
    (both := tmp_path / "both.pem").write_text(files["key"].read_text() + files["cert"].read_text())
    assert "grpcio" not in call_with(bed, language, using(cert=both, key=""))


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_authorities_of_the_system(bed, language, files, tmp_path, variable):
    (tmp_path / "ca.pem").write_text(files["ca"].read_text())
    openssl("rehash", tmp_path)
    place = tmp_path if variable == "SSL_CERT_DIR" else tmp_path / "ca.pem"
    assert "grpcio" not in call_with(bed, language, using(ca="") | {variable: str(place)})


@pytest.mark.languages("python", "typescript")
def test_proxy_without_alpn(bed, language, files):
    [certificate] = files["ca"].parent.glob("node*.crt")
    front, back = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cafile=files["ca"])
    front.load_cert_chain(certificate, certificate.with_suffix(".key"))
    back.load_cert_chain(files["cert"], files["key"])
    back.set_alpn_protocols(["h2"])
    host, port = bed.cluster.env["HATCHET_CLIENT_HOST_PORT"].removeprefix("ipv4:").split(":")

    async def copy(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def forward(from_client, to_client):
        from_node, to_node = await asyncio.open_connection(host, port, ssl=back)
        await asyncio.gather(copy(from_client, to_node), copy(from_node, to_client))

    proxy = submit(asyncio.start_server(forward, "127.0.0.1", 0, ssl=front)).result()
    address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    try:
        output = call_with(bed, language, {"HATCHET_CLIENT_HOST_PORT": address, "LIMPET_ADDR": address})
    finally:
        wire_loop().call_soon_threadsafe(proxy.close)
    assert "replacing the connection" not in output

"""`svcmesh connect cert`: the certificate of a service in files, kept current."""

import json
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives import serialization

from cli.client import Client, Json
from cli.errors import ApiError, CommandError
from cli.grpc_address import grpc_address
from cli.output import say
from cli.subprocesses import how_ended, start_failure
from svcmesh.lib.disk.durable import publish_file
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.golang.urls import path_segment

WAIT_S: Final = 10
"""So often roots are looked at, too."""
RETRY_S: Final = 5.0
LEAF, KEY, ROOTS, GRPC = "leaf.pem", "key.pem", "roots.pem", "grpc.json"


def keep_files(
    client: Client, service: str, folder: Path, command: Sequence[str], *, is_once: bool
) -> None:
    """Write them, and again after each change; `command` runs then.

    Raises:
        CommandError: The first certificate cannot be had, or the folder refuses.
    """
    index, written = 0, dict[str, bytes]()
    needs_reload = False
    while True:
        try:
            path = f"/v1/agent/connect/ca/leaf/{path_segment(service)}"
            waits = [("index", str(index)), ("wait", f"{WAIT_S}s")] if index else []
            leaf = client.read(path, waits)
            roots = client.get("/v1/connect/ca/roots")["Roots"]
            agent = "" if written else grpc_address(client, service)
        except ApiError as error:
            if not written:
                raise CommandError(
                    f"Error asking for the certificate of {service}: {error}"
                ) from None
            # What is there goes on to be valid for a while.
            say(f"the certificate of {service} is not renewed: {error}", err=True)
            time.sleep(RETRY_S)
            continue
        index = leaf.index
        if agent:
            _write(
                folder, {GRPC: json.dumps(_grpc_file(service, folder.absolute(), agent)).encode()}
            )
        files = {
            # The key first: whoever reads in between finds the old certificate with a key that is
            # refused, and tries again, and never a new one that looks right.
            KEY: _pkcs8(leaf.value["PrivateKeyPEM"]),
            LEAF: leaf.value["CertPEM"].encode(),
            ROOTS: "".join(root["RootCert"].rstrip() + "\n" for root in roots).encode(),
        }
        if files != written:
            _write(folder, files)
            written, needs_reload = files, True
        if needs_reload:
            needs_reload = not _run(command)
        if is_once:
            return


def _pkcs8(key_pem: str) -> bytes:
    """Convert a private key to PKCS #8. Java cannot read the `EC PRIVATE KEY` format of the API."""
    try:
        key = serialization.load_pem_private_key(key_pem.encode(), None)
    except (ValueError, TypeError) as error:
        raise CommandError(f"the agent returned an invalid private key: {error}") from None
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _grpc_file(service: str, folder: Path, agent: str) -> Json:
    """What gRPC programs are started with (`GRPC_XDS_BOOTSTRAP`), for `xds:///NAME.connect`."""
    files = {
        "certificate_file": str(folder / LEAF),
        "private_key_file": str(folder / KEY),
        "ca_certificate_file": str(folder / ROOTS),
        "refresh_interval": "1s",
    }
    return {
        "xds_servers": [
            {
                "server_uri": agent,
                "channel_creds": [{"type": "insecure"}],
                "server_features": ["xds_v3"],
            }
        ],
        "node": {"id": service},
        "server_listener_resource_name_template": "server/%s",
        "certificate_providers": {"mesh": {"plugin_name": "file_watcher", "config": files}},
    }


def _write(folder: Path, files: dict[str, bytes]) -> None:
    try:
        for name, content in files.items():
            publish_file(folder / name, content, new_mode=0o600 if name == KEY else 0o644)
    except OSError as error:
        raise CommandError(f"cannot write below {folder}: {os_reason(error)}") from None


def _run(command: Sequence[str]) -> bool:
    """Run the reload command, if there is one. Return True if it succeeded."""
    if not command:
        return True
    try:
        done = subprocess.run(command, check=False)  # noqa: S603 -- its user wants it
    except OSError as error:
        raise CommandError(start_failure(command, error)) from None
    if done.returncode:
        say(f"{command[0]}: {how_ended(done.returncode)}", err=True)
    return not done.returncode

"""`svcmesh connect cert`: writes a service's leaf certificate to files and renews it."""

import json
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives import serialization

from svcmesh.lib.disk.durable import publish_file
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.golang.urls import path_segment

from ...client import Client, Json
from ...errors import ApiError, CommandError
from ...output import echo
from ...subprocesses import describe_exit, start_failure
from .grpc_address import grpc_addresses

WAIT_S: Final = 10
"""Timeout of the blocking query for the leaf certificate. CA roots are polled at this interval."""
RETRY_S: Final = 5.0
COMMAND_TIMEOUT_S: Final = 600.0
LEAF, KEY, ROOTS, GRPC = "leaf.pem", "key.pem", "roots.pem", "grpc.json"


def sync_certificate_files(
    client: Client, service: str, directory: Path, command: Sequence[str], *, is_once: bool
) -> None:
    """Write the leaf certificate, key and CA roots, and rewrite them whenever they change.

    `command` runs after each change. With `is_once`, return after the first write.

    Raises:
        CommandError: The first certificate cannot be fetched, `directory` is not writable, or
            `command` failed with `is_once`.
    """
    index, written = 0, dict[str, bytes]()
    needs_reload = False
    while True:
        try:
            path = f"/v1/agent/connect/ca/leaf/{path_segment(service)}"
            blocking = [("index", str(index)), ("wait", f"{WAIT_S}s")] if index else []
            leaf = client.read(path, blocking)
            roots = client.get("/v1/connect/ca/roots")["Roots"]
            agent = "" if written else grpc_addresses(client, service).plaintext
        except ApiError as error:
            if not written:
                raise CommandError(
                    f"Error fetching the certificate for {service}: {error}"
                ) from None
            # The existing certificate remains valid for a while.
            echo(f"Error renewing the certificate for {service}: {error}", err=True)
            time.sleep(RETRY_S)
            continue
        index = leaf.index
        if agent:
            _write(
                directory,
                {GRPC: json.dumps(_grpc_bootstrap(service, directory.absolute(), agent)).encode()},
            )
        files = {
            # Write the key first. A concurrent reader then gets the old certificate with a
            # mismatched key and retries. It never gets a new certificate with the old key.
            KEY: _pkcs8(leaf.value["PrivateKeyPEM"]),
            LEAF: leaf.value["CertPEM"].encode(),
            ROOTS: "".join(root["RootCert"].rstrip() + "\n" for root in roots).encode(),
        }
        if files != written:
            _write(directory, files)
            written, needs_reload = files, True
        if needs_reload:
            needs_reload = not _run(command, None if is_once else COMMAND_TIMEOUT_S)
        if is_once and needs_reload:
            raise CommandError("The certificate files were written, but the command failed")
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


def _grpc_bootstrap(service: str, directory: Path, agent: str) -> Json:
    """Return the `GRPC_XDS_BOOTSTRAP` file that lets gRPC clients use `xds:///NAME.connect`."""
    files = {
        "certificate_file": str(directory / LEAF),
        "private_key_file": str(directory / KEY),
        "ca_certificate_file": str(directory / ROOTS),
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


def _write(directory: Path, files: dict[str, bytes]) -> None:
    try:
        for name, content in files.items():
            publish_file(directory / name, content, new_mode=0o600 if name == KEY else 0o644)
    except OSError as error:
        raise CommandError(f"cannot write to {directory}: {os_reason(error)}") from None


def _run(command: Sequence[str], timeout_s: float | None) -> bool:
    """Run the reload command, if there is one. Return True if it succeeded."""
    if not command:
        return True
    try:
        done = subprocess.run(command, check=False, timeout=timeout_s)  # noqa: S603 -- the user chose the command
    except subprocess.TimeoutExpired:
        echo(f"{command[0]}: killed after {timeout_s:g} s", err=True)
        return False
    except OSError as error:
        raise CommandError(start_failure(command, error)) from None
    if done.returncode:
        echo(f"{command[0]}: {describe_exit(done.returncode)}", err=True)
    return not done.returncode

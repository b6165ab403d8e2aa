"""`/v1/acl/bootstrap`: creates the initial management token, or a new one after a reset."""

import logging
import time
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

from svcmesh.acl.records import GLOBAL_MANAGEMENT, Token, encode_record
from svcmesh.api.acl.records import read_optional_body
from svcmesh.api.acl.tokens import token_response
from svcmesh.api.common.parameters import check_datacenter
from svcmesh.api.common.store_reads import uuid_problem
from svcmesh.api.components import Call
from svcmesh.lib.files import STATE_FILE, read_limited
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.loop.write_steps import must_finish
from svcmesh.lib.text_decoding import decode_text
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclBootstrap

logger = logging.getLogger("acl")

RESET_FILE: Final = "acl-bootstrap-reset"
"""A file in the leader's data directory. Writing the reset index to it allows a new bootstrap."""


async def bootstrap(call: Call) -> Response:
    """Create the initial management token. A repeat requires the index in the reset file."""
    await check_datacenter(call)
    store, data_dir = call.components.store, call.components.config.data_dir
    acls = await store.access.read()
    reset_index = acls.bootstrap_index
    reset_file = None if data_dir is None else data_dir / RESET_FILE
    if reset_index:
        given = 0 if reset_file is None else await in_thread(partial(_reset_index, reset_file))
        if not given:
            # Exactly Consul's text, because installers parse the index. The CLI explains it.
            text = (
                f"Permission denied: ACL bootstrap no longer allowed (reset index: {reset_index})"
            )
            raise ApiError(403, text)
        if given != reset_index:
            details = f"(specified {given}, reset index: {reset_index})"
            raise ApiError(500, f"Invalid bootstrap reset index {details}")
    token = Token(
        str(uuid4()),
        await _chosen_secret(call, acls) or str(uuid4()),
        "Bootstrap Token (Global Management)",
        policies=(GLOBAL_MANAGEMENT,),
        created_ns_utc=time.time_ns(),
    )
    if reset_index:
        must_finish()  # The reset file is deleted after the write.
    if not await store.service.write(AclBootstrap(encode_record(token), reset_index)):
        raise ApiError(
            403,
            "Permission denied: ACL bootstrap no longer allowed: a concurrent request succeeded",
        )
    if reset_index and reset_file is not None:
        await in_thread(partial(_delete_reset_file, reset_file))
    logger.info("created the ACL bootstrap token: accessor=%s", token.id)
    # Older clients read the secret ID from the `ID` field.
    return await token_response(
        call, acls, acls.get(Token, token.id) or token, {"ID": token.secret}
    )


async def _chosen_secret(call: Call, acls: AclComponent) -> str:
    """Return the `BootstrapSecret` in the request body, or "" if there is none.

    Raises:
        ApiError: 400 if the secret cannot be used. The message does not contain it.
    """
    fields = await read_optional_body(call, "Request decode failed")
    secret = fields.string("BootstrapSecret")
    fields.finish()
    if not secret:
        return ""
    if uuid_problem(secret) or [len(part) for part in secret.split("-")] != [8, 4, 4, 4, 12]:
        raise ApiError(400, "Bad request: BootstrapSecret is not a valid UUID")
    if secret.replace("-", "").startswith(24 * "0"):
        raise ApiError(400, "Bad request: BootstrapSecret starts with 24 zeros, which is reserved")
    if acls.has_token_id(secret):
        raise ApiError(400, "Bad request: BootstrapSecret is already in use")
    return secret


def _delete_reset_file(path: Path) -> None:
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        # The token exists and must be returned. The stale file allows no further bootstrap.
        logger.warning("cannot delete %s: %s. Delete it by hand", path, error.strerror)


def _reset_index(path: Path) -> int:
    """Return the index in the bootstrap reset file, or 0 if it is missing or invalid."""
    try:
        return int(decode_text(read_limited(path, STATE_FILE)))
    except FileNotFoundError:
        return 0
    except (OSError, ValueError) as error:
        logger.warning("cannot read the ACL bootstrap reset index from %s: %s", path, error)
        return 0

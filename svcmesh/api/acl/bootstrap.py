"""`/v1/acl/bootstrap`: the first token that may do everything, and another when it was lost."""

import logging
import time
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

from svcmesh.acl.records import GLOBAL_MANAGEMENT, Token, encode_record
from svcmesh.api.acl.tokens import made
from svcmesh.api.common.parameters import check_datacenter
from svcmesh.api.components import Call
from svcmesh.lib.files import STATE_FILE, read_limited
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.text_decoding import decoded
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.store.state import CommandKind

logger = logging.getLogger("acl")

RESET_FILE: Final = "acl-bootstrap-reset"
"""In the data directory of the leader: who can write there may have another first token."""


async def bootstrap(call: Call) -> Response:
    """Make the first management token, or with the right index in the reset file another one."""
    check_datacenter(call)
    store, folder = call.parts.store, call.parts.config.data_dir
    part = await store.access.read()
    allowed = part.bootstrap_index
    reset_file = None if folder is None else folder / RESET_FILE
    if allowed:
        given = 0 if reset_file is None else await in_thread(partial(_reset_index, reset_file))
        if not given:
            # Word by word Consul's: installers cut the index out. The command says what it is for.
            text = f"Permission denied: ACL bootstrap no longer allowed (reset index: {allowed})"
            raise ApiError(403, text)
        if given != allowed:
            places = f"(specified {given}, reset index: {allowed})"
            raise ApiError(500, f"Invalid bootstrap reset index {places}")
    token = Token(
        str(uuid4()),
        str(uuid4()),
        "Bootstrap Token (Global Management)",
        policies=(GLOBAL_MANAGEMENT,),
        created_ns_utc=time.time_ns(),
    )
    body = [encode_record(token), allowed]
    if not await store.service.write(CommandKind.ACCESS_BOOTSTRAP, body):
        raise ApiError(
            403, "Permission denied: ACL bootstrap no longer allowed: somebody was faster"
        )
    if allowed and reset_file is not None:
        await in_thread(partial(reset_file.unlink, missing_ok=True))
    logger.info("the first management token has been made: accessor=%s", token.id)
    # Older clients know the secret by this name.
    return await made(call, part, part.get(Token, token.id) or token, {"ID": token.secret})


def _reset_index(path: Path) -> int:
    """The index that an operator has written into the file; 0: there is none."""
    try:
        return int(decoded(read_limited(path, STATE_FILE)))
    except FileNotFoundError:
        return 0
    except (OSError, ValueError) as error:
        logger.warning("%s holds no index: %s", path, error)
        return 0

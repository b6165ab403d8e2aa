"""`svcmesh version`."""

import sys
from os.path import basename

from svcmesh import __version__
from svcmesh.lib.compatibility import reported_version
from svcmesh.revision import revision

from ..arguments import IGNORED
from ..errors import CommandError
from ..flags import command, flag
from ..output import echo


@command(arguments=IGNORED)
def version(
    format: str | None = flag("Output format.", "pretty|json", default="pretty"),
) -> None:
    """Print the svcmesh version and the supported protocol versions.

    If the program is named `consul`, the first line and the JSON field Version have the Consul
    version that the API reports. Deployment tools read them to decide whether to upgrade.
    """
    if format not in (None, "", "pretty", "json"):
        raise CommandError(f"Unknown format: {format}")
    is_consul = basename(sys.argv[0]) == "consul"
    if format == "json":
        import json

        about = {
            "Version": reported_version(__version__) if is_consul else __version__,
            "Revision": revision(),
            "Prerelease": "",
            "RPC": {"Default": 2, "Min": 2, "Max": 3},
        }
        echo(json.dumps(about, indent=3))
        return
    if is_consul:
        echo(f"Consul v{reported_version(__version__)}")
    echo(f"svcmesh v{__version__}")
    if revision():
        echo(f"Revision {revision()}")
    echo(
        "Protocol 2 spoken by default, understands 2 to 3 (agent will automatically use protocol "
        ">2 when speaking to compatible agents)"
    )

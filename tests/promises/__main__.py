"""Record the interfaces and stored data of this checkout in `tests/promises/VERSION/`.

Run `python -m tests.promises` on a release's commit. Agents start on 127.0.0.2 to 127.0.0.5.
"""

import json
import tarfile
import tempfile
from pathlib import Path

from svcmesh import __version__
from tests.promises import stored_data
from tests.promises.surface import routes, surface

folder = Path(__file__).with_name(__version__)
folder.mkdir()
(folder / "surface.json").write_text(json.dumps(surface(), separators=(",", ":"), sort_keys=True))
(folder / "routes.json").write_text("[\n" + ",\n".join(map(json.dumps, routes())) + "\n]\n")
with tempfile.TemporaryDirectory() as data:
    stored_data.record(Path(data))
    with tarfile.open(folder / "cluster.tar.gz", "w:gz") as archive:
        archive.add(data, ".")

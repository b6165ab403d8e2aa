"""No library writes to the agent's debug log, which any token with `agent:read` can stream."""

import json
import subprocess
import sys

# For each logger that a library creates, prints whether an agent at level trace has its INFO lines.
PROGRAM = """
import importlib, importlib.metadata, json, logging, pkgutil, re, sys

found, get_logger = set(), logging.getLogger

def recording(name=None):
    caller = sys._getframe(1).f_globals["__name__"].partition(".")[0]
    if name and caller not in ("svcmesh", "gossip", "dnsserver"):
        found.add(name)
    return get_logger(name)

logging.getLogger = recording

import svcmesh
for module in pkgutil.walk_packages(svcmesh.__path__, "svcmesh."):
    if not module.name.startswith(("svcmesh.__main__", "svcmesh.testing.")):
        importlib.import_module(module.name)

# The agent imports some dependencies only inside functions.
for requirement in importlib.metadata.requires("svcmesh"):
    if "extra ==" not in requirement:
        for file in importlib.metadata.files(re.match(r"[\\w-]+", requirement)[0]):
            if file.parts[1:] == ("__init__.py",):
                importlib.import_module(file.parts[0])

svcmesh.telemetry.logs.set_log_level("trace")
print(json.dumps({name: get_logger(name).isEnabledFor(logging.INFO) for name in found}))
"""
LOG_ONLY_ERRORS = {"concurrent.futures"}


def test_no_library_logs_below_warning():
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=120)
    is_verbose = json.loads(printed)
    assert is_verbose.keys() >= {"aiohttp.client", "asyncio", "hpack.hpack"}
    verbose = {name for name in is_verbose if is_verbose[name]} - LOG_ONLY_ERRORS
    assert not verbose, "add these loggers to set_log_level in svcmesh/telemetry/logs.py"

"""A Docker engine with its own socket and data, and the images that the tests use."""

import shutil
from contextlib import ExitStack

from tests.containers.sandbox import HOST_IP, run
from tests.interop.processes import PATIENCE_S, wait_until
from tests.interop.releases import ROOT

WEB_SERVER = 'CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]'


class Engine:
    def __init__(self, sandbox):
        self.sandbox, self.socket = sandbox, sandbox.shared / "docker.sock"
        self._running = ExitStack()
        self._busybox = sandbox.tools / "host/usr/bin/busybox"

    def __call__(self, *args, **options):
        """Run Docker's client, and return its output."""
        return run(*self.sandbox.enter, "docker", f"--host=unix://{self.socket}", *args, **options)

    def start(self, *flags):
        command = ("dockerd", f"--host=unix://{self.socket}", "--data-root=/data/docker", *flags)
        process = self._running.enter_context(
            self.sandbox.daemon("dockerd", *self.sandbox.enter, *command)
        )
        self._running.callback(process.wait, PATIENCE_S)
        self._running.callback(process.terminate)

        def listens():
            assert process.poll() is None, self.sandbox.log("dockerd")
            return "API listen on" in self.sandbox.log("dockerd")

        wait_until(listens, what=lambda: self.sandbox.log("dockerd"))

    def stop(self):
        self._running.close()

    def run(self, name, *args):
        self("run", "--detach", "--pull=never", f"--name={name}", *args)

    def compose(self, text, *args):
        return self("compose", "--project-name=test", "--file=-", *args, stdin=text)

    def remove_containers(self):
        if ids := self("ps", "--all", "--quiet").split():
            for container in ids:
                print(self("logs", "--tail=20", container, check=False))
            self("rm", "--force", "--volumes", *ids)

    def build_web(self):
        """Create the image `web`: BusyBox, which serves "ok" on port 80."""
        root = self.sandbox.shared / "web"
        for name in ("bin", "www"):
            (root / name).mkdir(parents=True)
        shutil.copy(self._busybox, root / "bin")
        run("chroot", root, "/bin/busybox", "--install", "-s", "/bin")
        (root / "www/index.html").write_text("ok")
        # The image also stands in for Redis, whose health check runs this program.
        (root / "bin/redis-cli").write_text("#!/bin/sh\n")
        (root / "bin/redis-cli").chmod(0o755)
        run("tar", "-C", root, "-cf", f"{root}.tar", ".")
        self("import", "--change=ENV PATH=/bin", f"--change={WEB_SERVER}", f"{root}.tar", "web")

    def build_svcmesh(self):
        """Build the image `svcmesh` from the files of `make dist`."""
        context, base = self.sandbox.shared / "context", self.sandbox.tools / "base"
        for name in ("dist", "packaging"):
            shutil.copytree(ROOT / name, context / name)
        path = "ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self("import", f"--change={path}", base / "base.tar", "debian:12-slim")
        mirror = (self._busybox, "httpd", "-f", "-p", f"{HOST_IP}:8099", "-h", base / "packages")
        with self.sandbox.daemon("mirror", *mirror):
            self("build", f"--file={context}/packaging/Dockerfile", "--tag=svcmesh", context)

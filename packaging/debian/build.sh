#!/bin/bash
# Builds a reproducible Debian package of the last commit, for the system's Python version.
# Usage: packaging/debian/build.sh PYTHON OUTPUT_DIR   (PYTHON must have pip)
set -euo pipefail
cd "$(dirname "$0")/../.."
python=$(realpath -s "$1") output_dir=$(realpath "$2")
umask 022
export SOURCE_DATE_EPOCH PYTHONHASHSEED=0 PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
count=$(git rev-list --count HEAD)
architecture=$(dpkg --print-architecture)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root home=/usr/lib/svcmesh
mkdir "$work/source"
git archive HEAD | tar -x -C "$work/source"
git rev-parse --short HEAD >"$work/source/svcmesh/REVISION"
cd "$work/source"
version=$(sed -n 's/^__version__.*"\(.*\)"/\1/p' svcmesh/__init__.py)
# A build with unreleased changes sorts after the last release and before the next one.
if grep -qx '## Unreleased' CHANGELOG.md; then
    version+=+git$count.$(cat svcmesh/REVISION)
fi
install -d "$root"/{DEBIAN,etc/svcmesh.d/examples} "$root"/usr/{bin,lib/systemd/system} \
    "$root"/usr/share/{svcmesh,doc,man,bash-completion/completions,zsh/vendor-completions}

# Install svcmesh and its dependencies into a private virtual environment.
/usr/bin/python3 -m venv --without-pip "$root$home"
"$python" -m pip wheel --quiet --no-deps --wheel-dir "$work" .
"$python" -m pip --python "$root$home/bin/python" install --quiet --no-compile \
    --only-binary :all: --constraint packaging/requirements.txt "$(echo "$work"/svcmesh-*.whl)[template]"
cat >"$root$home/pyvenv.cfg" <<END
home = /usr/bin
include-system-site-packages = false
END
site=$(echo "$root$home"/lib/python3.*/site-packages)
find "$root$home/bin" -type f -delete
rm -rf "$root$home"/{include,lib64} "$site"/*.dist-info/{RECORD,INSTALLER,REQUESTED,direct_url.json}
find "$site" \( -name '*.pyi' -o -name '*.pyx' -o -name '*.pxd' -o -name '*.[ch]' \) -delete
cat >"$root$home/bin/svcmesh" <<END
#!$home/bin/python
import sys
from svcmesh_cli.main import main
sys.exit(main())
END
chmod 755 "$root$home/bin/svcmesh"
ln -s "$home/bin/svcmesh" "$root/usr/bin/svcmesh"
/usr/bin/python3 -m compileall -q \
    --invalidation-mode unchecked-hash -s "$root" -p / "$site"

# Install documentation, systemd units, shell completions and example configuration.
mv "$root$home/share/doc/svcmesh" "$root/usr/share/doc/"
ln -s /usr/share/doc/svcmesh "$root$home/share/doc/svcmesh"
cp LICENSE "$root/usr/share/doc/svcmesh/copyright"
"$root$home/bin/python" -B packaging/manpages.py "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man1/*
cp packaging/debian/*.service "$root/usr/lib/systemd/system/"
cp packaging/debian/script-checks.conf "$root/usr/share/svcmesh/"
echo 'complete -o default -C svcmesh svcmesh' >"$root/usr/share/bash-completion/completions/svcmesh"
cat >"$root/usr/share/zsh/vendor-completions/_svcmesh" <<'END'
#compdef svcmesh
autoload -U +X bashcompinit && bashcompinit
complete -o default -C svcmesh svcmesh
END
for kind in server client; do
    cp "examples/production/$kind.hcl" "$root/etc/svcmesh.d/examples/"
    echo "/etc/svcmesh.d/examples/$kind.hcl" >>"$root/DEBIAN/conffiles"
done

size=$(du -sk --exclude=DEBIAN "$root" | cut -f1)
minor=$(/usr/bin/python3 -c 'import sys; print(sys.version_info.minor)')
sed "s/@MINOR@/$minor/; s/@NEXT@/$((minor + 1))/; s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/" \
    packaging/debian/control >"$root/DEBIAN/control"
install -m 755 packaging/debian/{postinst,prerm,postrm} "$root/DEBIAN/"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"

mkdir -p "$output_dir"
dpkg-deb --root-owner-group -Zxz -z0 --build "$root" "$output_dir/svcmesh_${version}_$architecture.deb"

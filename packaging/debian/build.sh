#!/bin/bash
# Builds a reproducible Debian package of the last commit, from the archive that packaging/bundle/build.sh made of it.
# Usage: [ARCH=amd64|arm64] packaging/debian/build.sh DIRECTORY   (has the archive, and gets the package)
set -euo pipefail
output_dir=$(realpath "$1")
cd "$(dirname "$0")/../.."
umask 022
export SOURCE_DATE_EPOCH LC_ALL=C
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
count=$(git rev-list --count HEAD) revision=$(git rev-parse --short=8 HEAD)
. packaging/architecture.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root home=/usr/lib/svcmesh
mkdir "$work/source"
git archive HEAD | tar -x -C "$work/source"
cd "$work/source"
version=$(sed -n 's/^__version__.*"\(.*\)"/\1/p' svcmesh/__init__.py)
archive=$output_dir/svcmesh_${version}_linux_$architecture.tar.gz
# A build with unreleased changes sorts after the last release and before the next one.
if grep -qx '## Unreleased' CHANGELOG.md; then
    version+="~git$count.$revision"
fi
install -d "$root"/{DEBIAN,etc/svcmesh.d/examples} "$root"/usr/{bin,lib/systemd/system} \
    "$root"/usr/share/{svcmesh,doc,bash-completion/completions,zsh/vendor-completions}

tar -xzf "$archive" -C "$root/usr/lib"
if [ "$(cat "$root$home"/lib/python3.*/site-packages/svcmesh/REVISION)" != "$revision" ]; then
    echo "$0: $archive was built from another commit; run make dist" >&2
    exit 1
fi
ln -s "$home/bin/svcmesh" "$root/usr/bin/svcmesh"

# Install documentation, systemd units, shell completions and example configuration.
mv "$root$home/share/doc/svcmesh" "$root/usr/share/doc/"
ln -s /usr/share/doc/svcmesh "$root$home/share/doc/svcmesh"
cat LICENSE "$root$home/THIRD-PARTY-LICENSES" >"$root/usr/share/doc/svcmesh/copyright"
mv "$root$home/share/man" "$root/usr/share/"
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

# Count bytes instead of disk blocks, which depend on the file system.
size=$(find "$root/usr" -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/" packaging/debian/control >"$root/DEBIAN/control"
install -m 755 packaging/debian/{preinst,postinst,prerm,postrm} "$root/DEBIAN/"
sed -i "s/@PYTHON_VERSION@/$(<.python-version)/" "$root"/DEBIAN/{preinst,postinst}
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"

rm -f "$output_dir"/svcmesh_*_"$architecture".deb
dpkg-deb --root-owner-group -Zxz -z0 --build "$root" "$output_dir/svcmesh_${version}_$architecture.deb"

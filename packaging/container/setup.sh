#!/bin/sh
# Creates the image's user, directories and links, with the IDs and paths of Consul's image.
set -eu
groupadd --non-unique --gid 1000 consul
useradd --system --non-unique --uid 100 --gid consul --home-dir /consul --shell /usr/sbin/nologin consul
# The sticky bit keeps the user from renaming one of root's directories to the data directory, which root gives to it.
install -d -g consul -m 1775 /consul
install -d -o consul -g consul /consul/config
# The container may be started as any user.
install -d -o consul -g consul -m 1777 /consul/data /data
ln -s /opt/svcmesh/bin/svcmesh /usr/local/bin/svcmesh
ln -s /opt/svcmesh/bin/svcmesh /usr/local/bin/consul
ln -sf /opt/svcmesh/bin/svcmesh /bin/consul

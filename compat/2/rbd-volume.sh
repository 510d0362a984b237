# On a coordinator: replaces the image of volume $2 in pool $1 by one as format 2 stored it. It has changed since its snapshot "first".
# shellcheck shell=sh
export CEPH_ARGS="-c /var/lib/pvc/ceph/ceph.conf -k /var/lib/pvc/ceph/admin.keyring"
rbd snap purge --no-progress "$1/$2"
rbd rm --no-progress "$1/$2"
yes old | head -c 4M | rbd import --no-progress - "$1/$2"
rbd snap create --no-progress "$1/$2@first"
rbd bench --io-type write --io-total 64K "$1/$2"

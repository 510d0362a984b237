#!/bin/bash
# Makes Debian's image from packages, a VM of it, another image by a script, and a VM of that one. Uses a local cluster.
#
# test_images.py runs it in an empty directory, with `pvc` connected to a cluster.
set -euo pipefail

work=$PWD
name=${PVC_CONNECTION:?run it by pytest}

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
in_cluster() { pvc --connection "$name" --yes "$@"; }

step "a network"
in_cluster network add 100 -d lan --domain lan.test -i 10.99.0.0/24 -g 10.99.0.1 --dhcp 10.99.0.10-10.99.0.99
step "Debian's image"
in_cluster image build debian-13

step "a VM"
in_cluster vm create one --image debian-13 --nic network=lan --memory 1G --start --wait
in_cluster vm info one | grep -A3 '^Guest'
in_cluster vm list --addresses | grep '10\.99\.0\.'
key="ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJcK31leYTkeKfXHYWe0fyDwcIp0fFlFlhSkKBmX9mQh ada@desk"
in_cluster vm ssh-keys one debian --add "$key" | grep -F "$key"
left=$(in_cluster vm ssh-keys one debian --remove "$key")
[ -z "$left" ]
echo "a new password" | in_cluster vm password one debian --password-stdin
in_cluster vm snapshot add one live --wait
in_cluster vm stop one

step "a restore test that its guest agent passes"
in_cluster backup repository add vault --directory /var/lib/pvc/volumes/shared/vault
in_cluster backup create one
in_cluster backup test one --command 'test -d /home/debian' --within 20m

step "an image by a script"
cat >"$work/script" <<'END'
#!/bin/sh
set -e
echo "from the script" >/etc/pvc-image-test
END
in_cluster image build tools --from debian-13 --script "$work/script" --nic network=lan --memory 1G

step "a VM of it"
cat >"$work/user-data" <<'END'
#cloud-config
runcmd:
- [sh, -c, 'echo "it says: $(cat /etc/pvc-image-test), as $(hostname)" >/dev/ttyS0']
END
in_cluster vm create two --image tools --nic network=lan --memory 1G --user-data "$work/user-data" --start --wait
in_cluster vm log two -l 10000 | grep 'it says: from the script, as two'
step "done"

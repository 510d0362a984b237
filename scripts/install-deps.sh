#!/bin/bash
# Installs the Debian packages that PVC needs on this machine, if they are missing.
#
#   scripts/install-deps.sh [build] [run] [test] [ceph] [web] [manual] [bench] [files] [outside] [phases]   by default the first three
#
#   build   to compile PVC           run   to run hosts and VMs           test   additional packages for the tests
#   ceph    for storage on Ceph      web   to build the web interface     bench  programs to which PVC is compared
#   manual  to build the manual as HTML; part of web
#   files   to read single files of backups; libguestfs needs a kernel
#   outside the servers that tests of monitoring and of the web interface talk to
#   phases  to measure the phases of `make test`
#
# Prints what it will install first. Runs as root or uses sudo. Downloads nothing if nothing is missing. If it installs
# FRRouting, PowerDNS, Prometheus, nginx or etcd, it neither starts nor enables their services. It does not change services that are
# already installed.
set -euo pipefail

build=(gcc libc6-dev pkg-config libssl-dev libvirt-dev make)
run=(libvirt-daemon libvirt-daemon-driver-qemu libvirt-daemon-system libvirt-clients qemu-system-x86 qemu-utils
  iproute2 nftables conntrack iputils-ping util-linux socat ca-certificates ipmitool openipmi procps
  frr dnsmasq-base pdns-server pdns-backend-remote bubblewrap bzip2 curl jq tzdata xz-utils zstd)
test=(python3 python3-grpcio python3-protobuf protobuf-compiler protobuf-compiler-grpc libprotobuf-dev openssl
  bind9-dnsutils iputils-arping udhcpc isc-dhcp-client mmdebstrap systemd-container ovmf swtpm swtpm-tools
  debhelper dh-python fakeroot apt-utils gpg gpg-agent libarchive-tools python3-yaml python3-pyflakes mypy chromium
  git openssh-client python3-venv python3-pytest python3-pytest-timeout restic shellcheck python3-cryptography python3-zstandard
  ansible-core zip)
phases=(time)
ceph=(ceph-mon ceph-mgr ceph-osd ceph-common qemu-block-extra)
manual=(mkdocs)
bench=(zookeeper etcd-server)
outside=(prometheus python3-aiosmtpd nginx)
files=(bindfs guestfish)
compgen -G '/boot/vmlinuz*' >/dev/null || files+=(linux-image-cloud-amd64)
# Packages whose services would take over the machine's own routes and ports. Local clusters and tests run these
# programs themselves.
silent=(frr pdns-server prometheus nginx etcd-server)

# Debian 12 and 13 have only older ones.
need_node() {
  local version
  version=$(node --version 2>/dev/null || echo none)
  [[ $version =~ ^v([0-9]+) && ${BASH_REMATCH[1]} -ge 26 ]] && return
  echo "install-deps: the web interface needs Node.js 26 or newer on the PATH, from nodejs.org; found: $version" >&2
  exit 1
}

packages=()
for set in "${@:-build run test}"; do
  for name in $set; do
    case $name in
      build) packages+=("${build[@]}") ;;
      run) packages+=("${run[@]}") ;;
      test) packages+=("${test[@]}") ;;
      ceph) packages+=("${ceph[@]}") ;;
      web)
        packages+=("${manual[@]}")
        need_node
        ;;
      manual) packages+=("${manual[@]}") ;;
      bench) packages+=("${bench[@]}") ;;
      outside) packages+=("${outside[@]}") ;;
      phases) packages+=("${phases[@]}") ;;
      files) packages+=("${files[@]}") ;;
      *)
        echo "install-deps: there is no set \"$name\"; the sets are build, run, test, ceph, web, manual, bench, files, outside and phases" >&2
        exit 2
        ;;
    esac
  done
done

missing=()
for package in "${packages[@]}"; do
  state=$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null || true)
  [ "$state" = installed ] || missing+=("$package")
done
if [ ${#missing[@]} -eq 0 ]; then
  echo "install-deps: all ${#packages[@]} packages are there"
  exit 0
fi
echo "install-deps: will install with apt-get: ${missing[*]}"

as_root=()
if [ "$(id -u)" -ne 0 ]; then
  command -v sudo >/dev/null || {
    echo "install-deps: needs root: run it as root, or install sudo" >&2
    exit 1
  }
  as_root=(sudo)
fi
apt() { "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=500 "$@"; }
candidate() { apt-cache policy "$1" 2>/dev/null | awk '$1 == "Candidate:" && $2 != "(none)" {print $2}'; }

known=yes
for package in "${missing[@]}"; do [ -n "$(candidate "$package")" ] || known=no; done
# Package lists that are a day old may contain files that the mirror has replaced.
[ -n "$(find /var/lib/apt/lists -maxdepth 1 -name '*_Packages*' -mtime -1 -print -quit 2>/dev/null)" ] || known=no
[ "$known" = yes ] || apt update

# A qemu-utils from a newer release breaks this release's qemu-system. Both must have the same version, even if that is
# a downgrade.
names=("${missing[@]}") options=()
case " ${missing[*]} " in
  *" qemu-system-x86 "*)
    version=$(apt-cache madison qemu-system-x86 | awk '{print $3; exit}')
    have=$(dpkg-query -W -f '${Version}' qemu-utils 2>/dev/null || true)
    if [ -n "$version" ] && [ "$have" != "$version" ]; then
      [ -z "$have" ] || echo "install-deps: qemu-utils $have goes to $version, to fit qemu-system-x86"
      names=()
      for package in "${missing[@]}"; do
        case $package in qemu-utils | qemu-system-x86) ;; *) names+=("$package") ;; esac
      done
      names+=("qemu-system-x86=$version" "qemu-utils=$version")
      options=(--allow-downgrades)
    fi
    ;;
esac

is_in_use() { systemctl is-enabled "$1" || systemctl is-active "$1"; } >/dev/null 2>&1
quiet=()
for package in "${silent[@]}"; do
  unit=${package%-server}.service
  if [[ " ${missing[*]} " = *" $package "* ]] && ! is_in_use "$unit"; then quiet+=("$unit"); fi
done

# Also after a failure: the next run would find these packages installed.
finish() {
  [ -z "$policy" ] || "${as_root[@]}" rm -f "$policy"
  for unit in "${quiet[@]}"; do
    if systemctl list-unit-files "$unit" >/dev/null 2>&1; then
      echo "install-deps: not started and not enabled: $unit"
      "${as_root[@]}" systemctl --quiet disable "$unit"
    fi
  done
}
policy=
trap finish EXIT
# Debian's packages call this program to ask whether they may start a service. 101 means no, 0 means yes.
if [ ${#quiet[@]} -gt 0 ] && [ ! -e /usr/sbin/policy-rc.d ]; then
  policy=/usr/sbin/policy-rc.d
  names_of=$(printf '%s|%s|' "${quiet[@]%.service}" "${quiet[@]}")
  printf '#!/bin/sh\nfor word; do case $word in %s) exit 101 ;; esac; done\n' "${names_of%|}" |
    "${as_root[@]}" install -m 755 /dev/stdin $policy
fi
apt install -y --no-install-recommends "${options[@]}" "${names[@]}"

#!/usr/bin/env bash
# MPI over verbs without RDMA hardware: a QEMU guest with a Soft-RoCE device.
#
#     verbs.sh install                  install QEMU as root, and unpack the guest's kernel
#     verbs.sh run FOLDER COMMAND...    boot the guest, run the command, and stop
#
# In the guest, mpiexec starts two ranks on the host a, and a third on the host b.
# The command runs in a copy of FOLDER, which is written back at the end.
# The guest can write nowhere else. It reads /usr, this checkout, and the installation
# of $PYTHON (default: .venv/bin/python). It has no outside network, and uses neither KVM
# nor a module of this machine's kernel.
#
# The guest is stopped after $CPU_SECONDS of CPU time (default: 3600). FOLDER/usage.txt
# receives the seconds that it took: elapsed, user and system.
set -euo pipefail
HERE=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
CHECKOUT=$(readlink -f "$HERE/../..")
BUILD=$CHECKOUT/build/verbs
PACKAGES=(qemu-system-x86 ibverbs-providers librdmacm1 iproute2 xz-utils)
KERNELS=(linux-image-6.12-amd64 linux-image-amd64)
MODULES=(virtio_pci virtio_net crc32_generic 9pnet_virtio 9p rdma_rxe rdma_ucm)

fail() { echo "verbs.sh: $*" >&2; exit 2; }

install() {
    [ "$(dpkg --print-architecture 2>/dev/null)" = amd64 ] ||
        fail "the guest needs Debian on x86-64"
    local has_packages=true
    dpkg --status "${PACKAGES[@]}" >/dev/null 2>&1 || has_packages=false
    if $has_packages && [ -e "$BUILD/installed" ]; then return; fi
    if [ "$(id -u)" -eq 0 ]; then
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends "${PACKAGES[@]}" >/dev/null
    elif ! $has_packages; then
        fail "install these packages as root: ${PACKAGES[*]}"
    fi
    unpack_kernel
    touch "$BUILD/installed"
}

unpack_kernel() (
    for name in "${KERNELS[@]}"; do
        kernel=$(apt-cache depends "$name" 2>/dev/null | awk '/Depends: linux-image/ {print $2}') || true
        [ -z "$kernel" ] || break
    done
    [ -n "$kernel" ] || fail "apt has none of Debian's kernels: ${KERNELS[*]}"
    rm -rf "$BUILD"
    mkdir -p "$BUILD"/{packages,root/modules}
    cd "$BUILD/packages"
    apt-get download -qq "$kernel" busybox-static
    for archive in *.deb; do dpkg --extract "$archive" .; done
    cp boot/vmlinuz-* "$BUILD/vmlinuz"
    cp "$(find . -type f -path '*/bin/busybox')" "$BUILD/root"
    for module in "${MODULES[@]}"; do add_module "$module"; done
    rm -rf "$BUILD/packages"
)

# Copy a module for the guest, and list it after its dependencies.
add_module() {
    local copy=$BUILD/root/modules/$1.ko file dependency
    file=$(find . -name "${1//[-_]/[-_]}.ko*")
    if [ -e "$copy" ] || [ -z "$file" ]; then return; fi # a built-in module has no file
    xz --decompress --stdout --force "$file" >"$copy"
    for dependency in $(grep -azoP '^depends=\K.*' "$copy" | tr ',\0' '  '); do
        add_module "$dependency"
    done
    echo "$1" >>"$BUILD/root/modules/order"
}

# Offer a folder to the guest, which mounts it under the same path: share FOLDER on|off.
share() {
    local tag=folder${#SHARES[@]}
    SHARES+=(-virtfs "local,path=${1//,/,,},mount_tag=$tag,readonly=$2,security_model=none,multidevs=remap")
    echo "$tag $2 $1" >>"$SCRATCH/root/shares"
}

run() {
    [ $# -ge 2 ] || fail "usage: verbs.sh run FOLDER COMMAND..."
    [ -e "$BUILD/installed" ] || fail "the guest is not installed: run verbs.sh install"
    local folder python=${PYTHON:-$CHECKOUT/.venv/bin/python} prefix
    mkdir -p "$1"
    folder=$(readlink -f "$1")
    shift
    prefix=$("$python" -c 'import sys; print(sys.base_prefix)')

    SCRATCH=$(mktemp -d) SHARES=()
    trap 'jobs -p | xargs -r kill; rm -rf "$SCRATCH"' EXIT
    cp -r "$BUILD/root" "$SCRATCH"
    cp "$HERE"/verbs/* "$SCRATCH/root"
    mkdir "$SCRATCH/root/etc"
    cp -a /etc/{alternatives,ld.so.cache,libibverbs.d} "$SCRATCH/root/etc"
    share /usr on
    [[ $prefix/ = /usr/* ]] || share "$prefix" on
    share "$CHECKOUT" on
    share "$folder" off
    # Ranks would poll while one of them waits for a shared file, so they use a copy.
    cat >"$SCRATCH/root/command" <<END
PATH=$(printf %q "$(dirname "$python")"):\$PATH
cp -a ${folder@Q} /work-copy && cd /work-copy
${*@Q}
echo \$? >status.txt
cp -ru . ${folder@Q}
END
    (cd "$SCRATCH/root" && find . | ./busybox cpio -o -H newc >../initrd 2>/dev/null)

    # With -icount, the guest's clock counts instructions, so that other load on this
    # machine hardly affects it. The NIC is plugged into an empty hub.
    rm -f "$folder/status.txt"
    prlimit --cpu="${CPU_SECONDS:-3600}" qemu-system-x86_64 \
        -accel tcg,tb-size=500 -icount shift=2 -cpu Nehalem,+rdtscp -m 2500 \
        -nodefaults -display none -no-reboot -serial stdio "${SHARES[@]}" \
        -netdev hubport,id=link,hubid=0 -device virtio-net-pci,netdev=link,romfile= \
        -kernel "$BUILD/vmlinuz" -initrd "$SCRATCH/initrd" \
        -append "console=ttyS0 loglevel=1 panic=-1 norandmaps mitigations=off \
tsc=reliable init_on_alloc=0 noautogroup cryptomgr.notests" </dev/null 2>"$SCRATCH/errors" &
    TIMEFORMAT='%0R %0U %0S'
    { time wait $! || cat "$SCRATCH/errors"; } 2>"$folder/usage.txt"
    [ -e "$folder/status.txt" ] || fail "the guest crashed, or used up its CPU_SECONDS"
    exit "$(<"$folder/status.txt")"
}

case ${1:-} in
install | run) "$@" ;;
-h | --help) sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}" ;;
*) fail "choose install or run; see --help" ;;
esac

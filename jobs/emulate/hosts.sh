#!/usr/bin/env bash
# Emulate hosts with bandwidth-limited links, using Linux network namespaces. Needs root.
set -euo pipefail

usage() {
    cat <<'END'
usage: hosts.sh [--prefix P] COMMAND
  up [-n HOSTS] [--bandwidth RATE] [--slow HOST=RATE]... [--ranks-per-host N]
                       create host1, host2, ... (default: 4, at 200mbit) and ctl, which
                       runs mpiexec; if they exist, only set their bandwidths and the
                       number of consecutive ranks on each (default: 1)
  shape HOST RATE      set the bandwidth of a host's link in both directions
  status               show each host's bandwidth, traffic and process count
  run HOST COMMAND...  run a command on a host; on ctl, an mpiexec uses all hosts
  rsh HOST COMMAND...  like ssh: ssh options are ignored and arguments are joined
  down                 kill all processes on the hosts and remove the hosts
RATE is a number with kbit, mbit or gbit, or none for an unshaped link. To run several
sets of hosts at once, give each its own --prefix or DSGD_BENCH_HOSTS variable.
Exit status 77: this machine cannot emulate hosts (not root, or no namespaces).
END
}

PREFIX=${DSGD_BENCH_HOSTS:-dsgd-}
NET=10.99.0
CTL=254
MTU=4000 # at 1500, kernel overhead slows down four ranks on two cores
SELF=$(readlink -f "${BASH_SOURCE[0]}")
EXIT_UNSUPPORTED=77

fail() {
    echo "hosts.sh: $1" >&2
    exit "${2:-2}"
}

# --- names and numbers

namespace() { echo "$PREFIX$1"; }

octet() { # host3 -> 3, ctl -> 254
    if [[ $1 == ctl ]]; then echo "$CTL"; else echo "${1#host}"; fi
}

mac() { printf '02:99:00:00:00:%02x' "$1"; } # locally administered, predictable

exists() { [[ -e /run/netns/$(namespace "$1") ]]; }

hosts() { # the hosts that are up, in order
    local i=1
    while exists "host$i"; do
        echo "host$i"
        i=$((i + 1))
    done
}

host_name() { # a name or an address -> the name of a host that is up
    local name=$1
    case $name in
        "$NET.$CTL") name=ctl ;;
        "$NET".*) name=host${name##*.} ;;
    esac
    if [[ ! $name =~ ^(ctl|host[0-9]+)$ ]] || ! exists "$name"; then
        fail "there is no host $1: choose one of ctl $(hosts | xargs), or run up first"
    fi
    echo "$name"
}

kbits() { # 200mbit -> 200000
    if [[ ! $1 =~ ^([1-9][0-9]{0,5})(k|m|g)bit$ ]]; then
        fail "'$1' is not a valid bandwidth: write 50kbit, 200mbit, 1gbit or none"
    fi
    local -A unit=([k]=1 [m]=1000 [g]=1000000)
    echo $((BASH_REMATCH[1] * unit[${BASH_REMATCH[2]}]))
}

check_rate() { [[ $1 == none ]] || kbits "$1" > /dev/null; }

# --- creating hosts and shaping links

need_namespaces() {
    [[ $(id -u) == 0 ]] || fail "network namespaces need root" $EXIT_UNSUPPORTED
    command -v tc > /dev/null || fail "tc is not on the PATH: install iproute2" $EXIT_UNSUPPORTED
    local probe
    probe=$(namespace probe-$$)
    ip netns add "$probe" 2> /dev/null ||
        fail "network namespaces cannot be created on this machine" $EXIT_UNSUPPORTED
    ip netns del "$probe"
}

make_hub() { # a bridge in its own namespace, which acts as the switch
    local hub
    hub=$(namespace hub)
    ip netns add "$hub"
    ip -n "$hub" link set lo up
    ip -n "$hub" link add br0 type bridge stp_state 0 forward_delay 0
    ip -n "$hub" link set br0 mtu $MTU up
}

make_host() { # make_host NAME
    local ns number port
    ns=$(namespace "$1") number=$(octet "$1") port=$(port "$1")
    ip netns add "$ns"
    # Create the peer inside the host, so that the root namespace is never changed.
    ip -n "$(namespace hub)" link add "$port" type veth peer name eth0 netns "$ns"
    ip -n "$(namespace hub)" link set "$port" mtu $MTU master br0 up
    ip -n "$ns" link set lo up
    ip -n "$ns" link set eth0 address "$(mac "$number")" mtu $MTU
    ip -n "$ns" addr add "$NET.$number/24" dev eth0
    ip -n "$ns" link set eth0 up
    # Use cubic regardless of the system default: with bbr, an all-reduce takes 15 %
    # longer and varies more. cubic needs the long queue that shape_end sets.
    ip -n "$ns" route replace "$NET.0/24" dev eth0 src "$NET.$number" \
        congctl cubic 2> /dev/null || true
    ip netns exec "$ns" sysctl -qw net.ipv6.conf.all.disable_ipv6=1 || true
}

machines() { echo "/etc/netns/${PREFIX}machines"; } # host files for mpiexec

port() { echo "v$(octet "$1")"; } # the hub's interface to a host

configure_names() { # configure_names COUNT: host names, and static ARP entries
    local all=(ctl) i name other ns
    for ((i = 1; i <= $1; i++)); do all+=("host$i"); done
    for name in "${all[@]}"; do
        ns=$(namespace "$name")
        mkdir -p "/etc/netns/$ns"
        echo "$name" > "/etc/netns/$ns/hostname"
        {
            echo "127.0.0.1 localhost"
            for other in "${all[@]}"; do echo "$NET.$(octet "$other") $other"; done
        } > "/etc/netns/$ns/hosts"
        for other in "${all[@]}"; do
            [[ $other != "$name" ]] || continue
            ip -n "$ns" neigh replace "$NET.$(octet "$other")" \
                lladdr "$(mac "$(octet "$other")")" dev eth0 nud permanent
        done
    done
}

write_host_files() { # write_host_files COUNT SLOTS: for Hydra (MPICH, Intel MPI) and Open MPI
    mkdir -p "$(machines)"
    seq -f "host%g:$2" "$1" > "$(machines)/hydra"
    seq -f "host%g slots=$2" "$1" > "$(machines)/prte"
}

shape() { # shape HOST RATE
    local name rate=$2
    name=$(host_name "$1")
    check_rate "$rate"
    shape_end "$(namespace "$name")" eth0 "$rate"
    shape_end "$(namespace hub)" "$(port "$name")" "$rate"
    limit_sockets "$(namespace "$name")" "$rate"
}

# Linux's 4 MiB socket buffer holds 3 ms of traffic on a cluster link, but 170 ms on these.
# MPI would treat a buffered model as sent, and its handshakes would queue behind it. SGP's
# ranks then drift apart, and individual steps take four times as long.
limit_sockets() { # limit_sockets NAMESPACE RATE: to 20 ms, from 512 KiB to 4 MiB
    local most=4194304 bytes=4194304
    [[ $2 == none ]] || bytes=$(($(kbits "$2") * 20 / 8))
    bytes=$((bytes < 524288 ? 524288 : bytes > most ? most : bytes))
    ip netns exec "$1" sysctl -qw net.ipv4.tcp_wmem="4096 16384 $bytes" || true
}

shape_end() { # shape_end NAMESPACE DEVICE RATE
    if [[ $3 == none ]]; then
        tc -n "$1" qdisc del dev "$2" root 2> /dev/null || true
        return
    fi
    local rate burst limit
    rate=$(kbits "$3")
    # The token bucket holds two frames. A larger one lets bursts through without delay. A
    # smaller one loses tokens to late interrupts, so 4 MiB takes up to a third longer. For
    # the same reason, it holds 500 us of traffic at 500 Mbit/s and above.
    burst=$((2 * (MTU + 50)))
    if ((rate >= 500000)); then
        burst=$((rate / 16))
        # Packets that fit the bucket pass whole. Split into frames, 1 Gbit/s between two
        # hosts occupies a core.
        ip -n "$1" link set "$2" gso_max_size $((burst < 131072 ? burst / 2 : 65536))
    fi
    # The queue holds 40 ms of traffic; at 10 ms, large messages lose 1 % of their packets.
    limit=$((rate * 40 / 8))
    ((limit > 262144)) || limit=262144
    tc -n "$1" qdisc replace dev "$2" root tbf rate "${rate}kbit" burst $burst \
        limit $limit
}

up() {
    local count=4 rate=200mbit slots=1 slow=() have word i
    while (($#)); do
        case $1 in
            -n) count=${2-} ;;
            --bandwidth) rate=${2-} ;;
            --ranks-per-host) slots=${2-} ;;
            --slow) slow+=("${2-}") ;;
            *) fail "unknown option '$1' for up: see hosts.sh -h" ;;
        esac
        shift $(($# > 1 ? 2 : 1))
    done
    [[ $count =~ ^[1-9][0-9]{0,2}$ && $count -lt $CTL ]] ||
        fail "'$count' is not a valid number of hosts: choose 1 to $((CTL - 1))"
    [[ $slots =~ ^[1-9][0-9]?$ ]] ||
        fail "'$slots' is not a valid number of ranks per host: choose 1 to 99"
    check_rate "$rate"
    for word in "${slow[@]}"; do
        [[ $word =~ ^host[0-9]+=.+$ ]] || fail "'$word' is not HOST=RATE"
        check_rate "${word#*=}"
    done
    need_namespaces
    have=$(hosts | wc -l)
    if ((have == 0)); then
        down # remove leftovers of an interrupted up or down
        trap down EXIT # clean up if this fails or is interrupted
        make_hub
        make_host ctl
        for ((i = 1; i <= count; i++)); do make_host "host$i"; done
        configure_names "$count"
        trap - EXIT
    fi
    ((have == 0 || have == count)) ||
        fail "$have hosts are up already: run down before asking for $count"
    write_host_files "$count" "$slots"
    for ((i = 1; i <= count; i++)); do shape "host$i" "$rate"; done
    for word in "${slow[@]}"; do shape "${word%%=*}" "${word#*=}"; done
}

own_namespaces() { # all namespaces with this prefix
    local path name
    for path in /run/netns/"$PREFIX"*; do
        name=${path##*/}
        [[ ! ${name#"$PREFIX"} =~ ^(hub|ctl|host[0-9]+)$ ]] || echo "$name"
    done
}

down() {
    local ns attempt pids
    [[ $(id -u) == 0 ]] || fail "network namespaces need root" $EXIT_UNSUPPORTED
    for ns in $(own_namespaces); do
        for ((attempt = 0; attempt < 50; attempt++)); do
            pids=$(ip netns pids "$ns")
            [[ -n $pids ]] || break
            # shellcheck disable=SC2086 # one word per process
            kill -9 $pids 2> /dev/null || true
            sleep 0.02
        done
        ip netns del "$ns"
        rm -rf "/etc/netns/$ns"
    done
    rm -rf "$(machines)"
    rmdir /etc/netns 2> /dev/null || true
}

# --- status and running commands

rate_of() { # rate_of HOST
    local shown
    shown=$(tc -n "$(namespace "$1")" qdisc show dev eth0 |
        sed -n 's/^qdisc tbf.* rate \([^ ]*\) .*/\1/p')
    echo "${shown:-none}"
}

bytes_of() { # bytes_of HOST: sent and received by it, as the hub sees them
    ip -n "$(namespace hub)" -s link show "$(port "$1")" |
        awk '/RX:/ { getline; sent = $1 } /TX:/ { getline; print sent, $1 }'
}

status() {
    [[ -n $(hosts) ]] || fail "no hosts are up" 1
    local name pids sent received
    printf '%-8s %-12s %-9s %14s %14s %5s\n' \
        host address rate sent received processes
    for name in $(hosts) ctl; do
        pids=$(ip netns pids "$(namespace "$name")" | wc -l)
        read -r sent received < <(bytes_of "$name")
        printf '%-8s %-12s %-9s %14s %14s %5s\n' "$name" "$NET.$(octet "$name")" \
            "$(rate_of "$name")" "$sent" "$received" "$pids"
    done
}

# A network namespace alone does not emulate a machine. MPI libraries also check the host
# name, System V IPC, /dev/shm and the kernel's boot id, and would silently communicate
# through shared memory.
run() { # run HOST COMMAND...
    local name
    name=$(host_name "$1")
    shift
    (($#)) || fail "no command given for $name"
    export DSGD_BENCH_HOSTS=$PREFIX
    [[ $name != ctl ]] || configure_mpiexec
    exec ip netns exec "$(namespace "$name")" unshare --uts --ipc -- \
        bash "$SELF" become "$name" "$@"
}

become() { # the rest of run, inside the namespaces
    local name=$1 boot
    shift
    hostname "$name"
    mount -t tmpfs -o mode=1777 "shm-$name" /dev/shm
    boot=$(mktemp /dev/shm/.boot.XXXXXX)
    printf '00000000-0000-4000-8000-%012d\n' "$(octet "$name")" > "$boot"
    mount --bind "$boot" /proc/sys/kernel/random/boot_id
    exec "$@"
}

configure_mpiexec() { # make mpiexec on ctl start its ranks with rsh instead of ssh
    local list rsh
    list=$(machines)
    rsh=$(dirname "$SELF")/rsh
    export HYDRA_LAUNCHER=ssh HYDRA_LAUNCHER_EXEC=$rsh
    export HYDRA_HOST_FILE=$list/hydra HYDRA_IFACE=eth0
    export I_MPI_HYDRA_BOOTSTRAP=ssh I_MPI_HYDRA_BOOTSTRAP_EXEC=$rsh
    export I_MPI_HYDRA_HOST_FILE=$list/hydra I_MPI_HYDRA_IFACE=eth0
    export PRTE_MCA_plm_ssh_agent=$rsh PRTE_MCA_prte_default_hostfile=$list/prte
    export OMPI_MCA_plm_rsh_agent=$rsh OMPI_MCA_orte_default_hostfile=$list/prte # Open MPI 4
}

rsh() { # rsh [OPTIONS OF SSH] HOST COMMAND...
    while (($#)); do
        case $1 in
            -[oplFi]) shift 2 ;;
            -*) shift ;;
            *) break ;;
        esac
    done
    local name=$1
    shift
    run "$name" /bin/sh -c "$*"
}

main() {
    if [[ ${1-} == --prefix ]]; then
        [[ ${2-} =~ ^[a-z0-9-]{1,20}$ ]] || fail "a prefix may contain only a-z, 0-9 and -"
        PREFIX=$2
        shift 2
    fi
    local command=${1-}
    shift || true
    case $command in
        -h | --help) usage ;;
        up | down | status) "$command" "$@" ;;
        shape) (($# == 2)) || fail "usage: shape HOST RATE"; shape "$@" ;;
        run | rsh | become)
            (($# > 1)) || fail "usage: $command HOST COMMAND..."
            "$command" "$@"
            ;;
        *) usage >&2; exit 2 ;;
    esac
}

main "$@"

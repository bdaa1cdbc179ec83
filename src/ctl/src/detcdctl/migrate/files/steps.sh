fail() {
    echo "Error: $*" >&2
    exit 1
}

# put FILE TARGET: replaces the target at once. Nobody reads the hidden file that comes first.
put() {
    echo "Installing $1 as $2"
    mkdir -p "${2%/*}"
    install -m 600 "$1" "${2%/*}/.detcd-new"
    sync "${2%/*}/.detcd-new"
    mv "${2%/*}/.detcd-new" "$2"
    sync "${2%/*}"
}

# await WHAT COMMAND...: repeats the command until it succeeds, for ten minutes at most.
await() {
    what=$1
    shift
    echo "Waiting for $what"
    deadline=$(($(date +%s) + 600))
    until printed=$("$@" 2>&1); do
        [ "$(date +%s)" -lt $deadline ] || fail "gave up waiting for $what: $printed"
        sleep 1
    done
}

is_healthy() {
    ETCDCTL_ENDPOINTS=$1 detcdctl endpoint health
}

# Until the process with the own port has ended, it is the one that responds at the public port.
is_replaced() {
    ! ETCDCTL_ENDPOINTS=$own_url detcdctl --command-timeout=1s endpoint status &&
        is_healthy "$public_url"
}

is_forwarded() {
    members=$(ETCDCTL_ENDPOINTS=$private_url detcdctl member list) &&
        [ "$members" = "$(ETCDCTL_ENDPOINTS=$public_url detcdctl member list)" ]
}

# require_phase PHASE ADVICE
require_phase() {
    status=$(detcdctl migrate status) || fail "the phase is unknown, so nothing was changed"
    echo "$status" | grep -q "^phase  *$1" || fail "the phase is not '$1': $2"
}

# A restart here must not cost the quorum.
require_all_members() {
    ETCDCTL_ENDPOINTS=$public_url detcdctl endpoint health --cluster ||
        fail "not all members are healthy, so nothing was changed"
}

# A detcd that somebody else has set up must be neither replaced nor removed.
require_own_detcd() {
    [ ! -e "$detcd_file" ] || grep -qF "$data_dir" "$detcd_file" ||
        fail "$detcd_file is of another detcd, so nothing was changed"
}

# Tools such as kubeadm know a member by etcd's peer URLs.
update_peer_urls() {
    id=$(detcdctl member list | awk -F ', ' -v name="$name" '$3 == name { print $1 }')
    detcdctl member update "$id" --peer-urls="$final_peer_urls"
}

cd "$(dirname "$0")"
. ./env

case ${1-} in
follow)
    is_etcd_original || fail "etcd's files have changed since these were written"
    require_own_detcd
    install_follow
    ;;
front)
    [ -e "$detcd_file" ] || fail "this node does not follow etcd"
    # After an interrupted attempt this node may be down, and a restart here costs nothing more.
    if is_etcd_original || is_healthy "$public_url"; then
        await "a complete copy (see 'detcdctl migrate status')" is_healthy "$own_url"
        require_all_members
    fi
    require_phase following "detcd is in front already"
    install_front
    await "etcd at $private_url" is_healthy "$private_url"
    await "detcd to forward $public_url" is_healthy "$public_url"
    await_clients
    ;;
final)
    [ -e "$detcd_file" ] || fail "this node is not in front of etcd"
    require_phase finished "run 'detcdctl migrate finish' first"
    require_all_members
    install_final
    await "detcd at $public_url" is_replaced
    await_clients
    ;;
give-up)
    # If this node's clients reach etcd, then etcd serves. That test needs no quorum of detcd,
    # which the last nodes to give up do not have.
    if ! is_etcd_original && ! is_forwarded; then
        require_phase following "etcd may lack writes; see 'detcdctl migrate back'"
    fi
    require_own_detcd
    if ! is_etcd_original && is_healthy "$public_url"; then
        ETCDCTL_ENDPOINTS=$public_url detcdctl endpoint health --cluster ||
            fail "a restart here may cost the quorum: first give up on the unhealthy node," \
                "or remove its member"
    fi
    install_give_up
    await "etcd at $public_url" is_replaced
    await_clients
    echo "The copy is still in $data_dir. Remove it when all nodes have given up."
    ;;
*)
    fail "name a step: follow, front, final or give-up"
    ;;
esac
echo "The step $1 is done on $name."

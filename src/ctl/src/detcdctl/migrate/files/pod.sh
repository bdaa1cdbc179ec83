manifests=${etcd_manifest%/*}
kubernetes=${manifests%/*}
detcd_file=$manifests/detcd.yaml

is_etcd_original() {
    cmp -s give-up/etcd.yaml "$etcd_manifest"
}

# An upgrade or an edit since these files were written must not be undone silently.
replace_etcd() {
    for known in give-up front "$1"; do
        if cmp -s "$known/etcd.yaml" "$etcd_manifest"; then
            put "$1/etcd.yaml" "$etcd_manifest"
            return
        fi
    done
    fail "$etcd_manifest has changed; make the same change in $PWD/*/etcd.yaml"
}

install_follow() {
    put follow/detcd.yaml "$detcd_file"
}

install_front() {
    replace_etcd front
    put front/detcd.yaml "$detcd_file"
}

# A pod gets a directory for its logs when it starts. A kubelet may keep those elsewhere, so this
# goes on after a minute.
await_new_pod() {
    for _ in $(seq 60); do
        if ls /var/log/pods 2>&1 | grep -vxF "$1" | grep -q _etcd; then
            return
        fi
        sleep 1
    done
}

install_final() {
    if [ -e final/etcd-detcd+json.yaml ]; then
        put final/etcd-detcd+json.yaml "$kubernetes/patches/etcd-detcd+json.yaml"
        echo "From now on, give 'kubeadm upgrade' and 'join' --patches $kubernetes/patches"
    fi

    # The kubelet registers a new pod with the API server first, and waits long if that has no
    # store. So the old detcd serves until then. The new one exits while the ports are taken.
    old_pods=$(ls /var/log/pods || true)
    replace_etcd final
    await "the kubelet to accept the manifest" test -e "$etcd_blocker"
    await_new_pod "$old_pods"

    await "the change of the peer URLs" update_peer_urls
    rm "$detcd_file"
}

install_give_up() {
    replace_etcd give-up
    rm -f "$detcd_file"
}

# kubeadm's API server uses only this node's member. It must be back before the next node's goes.
await_clients() {
    [ -e "$manifests/kube-apiserver.yaml" ] && [ -e "$kubernetes/admin.conf" ] || return 0
    address=$(sed -n "s/.*advertise-address.endpoint: //p" "$manifests/kube-apiserver.yaml" | tr -d "'\"")
    [ -z "$address" ] || await "the API server at $address" stays_ready "$address"
}

# Its liveness probe has failed meanwhile, so the kubelet may still restart it.
stays_ready() {
    for pause in 0 5 5; do
        sleep $pause
        kubectl --kubeconfig="$kubernetes/admin.conf" --server="https://$1" --request-timeout=10s \
            get --raw=/readyz || return
    done
}

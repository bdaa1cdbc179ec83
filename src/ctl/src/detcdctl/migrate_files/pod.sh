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

install_final() {
    if [ -e final/etcd-detcd+json.yaml ]; then
        put final/etcd-detcd+json.yaml "$kubernetes/patches/etcd-detcd+json.yaml"
        echo "From now on, give 'kubeadm upgrade' and 'join' --patches $kubernetes/patches"
    fi

    # The kubelet registers a new pod with the API server first, and waits long if that has no
    # store. So the old detcd serves until then. The new one exits while the ports are taken.
    replace_etcd final
    await "the kubelet to replace etcd's pod" test -e "$etcd_blocker"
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
    await "the API server at $address" kubectl --kubeconfig="$kubernetes/admin.conf" \
        --server="https://$address" --request-timeout=10s get --raw=/readyz
}

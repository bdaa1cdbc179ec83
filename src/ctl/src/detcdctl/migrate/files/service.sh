detcd_file=/etc/systemd/system/detcd.service
# systemd applies drop-ins in the order of their names.
drop_in=$drop_ins/zz-detcd

is_etcd_original() {
    [ ! -e "$drop_in.conf" ] && [ ! -e "$etcd_blocker" ]
}

install_follow() {
    if ! cmp -s follow/detcd.service "$detcd_file"; then
        [ ! -e "$detcd_file" ] || fail "$detcd_file exists, and is not of this step"
        if systemctl --quiet is-active detcd; then
            fail "another detcd runs here; if it is not needed, run 'systemctl stop detcd'"
        fi
    fi

    install -d -m 700 -o "$user" "$data_dir"
    put follow/detcd.service "$detcd_file"
    systemctl daemon-reload
    systemctl reenable detcd
    systemctl restart detcd
}

install_front() {
    install -d -m 755 "$drop_ins"
    if [ -e front/etcd.yaml ]; then
        put front/etcd.yaml "$drop_in.yaml"
        chown "$user" "$drop_in.yaml"
    fi
    put front/etcd.conf "$drop_in.conf"
    put front/detcd.service "$detcd_file"
    systemctl daemon-reload
    systemctl restart "$etcd_unit"
    systemctl restart detcd
}

install_final() {
    systemctl disable --now "$etcd_unit"
    echo "This file keeps etcd from starting. detcd has the data, in $data_dir." > "$etcd_blocker"

    await "the change of the peer URLs" update_peer_urls
    put final/detcd.service "$detcd_file"
    systemctl daemon-reload
    systemctl restart detcd
}

install_give_up() {
    if [ -e "$detcd_file" ]; then
        systemctl disable --now detcd
        rm "$detcd_file"
        systemctl daemon-reload
    fi
    if ! is_etcd_original; then
        rm -f "$drop_in.conf" "$drop_in.yaml"
        systemctl daemon-reload
        systemctl restart "$etcd_unit"
    fi
}

# Clients have gone on at the other members.
await_clients() {
    :
}

#!/bin/bash
# Records the fixtures in this directory; see README.md. Usage: record.sh DETCD_BIN_DIR ETCD_BIN_DIR
set -euo pipefail
old=$1
etcd=$2
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'kill -9 $(jobs -p); rm -rf "$work"' EXIT
cd "$work"

source=http://127.0.0.1:31379
front=http://127.0.0.1:32379
own=http://127.0.0.1:32479
peer=http://127.0.0.1:32480

on_etcd() { "$etcd/etcdctl" --endpoints $source --user root:secret "$@"; }
on_detcd() { "$etcd/etcdctl" --endpoints $own --user root:secret "$@"; }
migrate() { "$old/detcdctl" --endpoints $own --user root:secret migrate "$@"; }
retry() { for _ in $(seq 100); do "$@" && return; sleep 0.2; done; false; }
post() { curl -fsS -H "Authorization: ${token:-}" -d "$2" "$own/v3/$1"; }

# Packs the directory as a SIGKILL at this moment would leave it.
pack() {
    kill -STOP $member
    tar -cz --sparse --owner=0 --group=0 --numeric-owner --exclude=reserve \
        -f "$out/$1.tar.gz" -C data member
    kill -CONT $member
}

"$etcd/etcd" --data-dir etcd --listen-client-urls $source --advertise-client-urls $front \
    --listen-peer-urls http://127.0.0.1:31380 --bcrypt-cost 4 2> etcd.log &
retry on_etcd user add root:secret
on_etcd user grant-role root root
on_etcd auth enable
on_etcd role add reader
on_etcd role grant-permission reader read --prefix imported
on_etcd user add alice:alice-secret
on_etcd user grant-role alice reader
for value in 1 2 3; do on_etcd put imported $value; done
on_etcd compact 3
on_etcd put leased-in-etcd 1 --lease "$(on_etcd lease grant 7000 | cut -d' ' -f2)"

echo -n secret > password
"$old/detcd" --name m0 --data-dir data --listen-client-urls $own --advertise-client-urls $front \
    --listen-peer-urls $peer --initial-advertise-peer-urls $peer --initial-cluster m0=$peer \
    --follow $source --follow-user root --follow-password-file password --bcrypt-cost 4 \
    --forward-url $source --listen-front-urls $front 2> detcd.log &
member=$!
on_etcd put copied 1
retry migrate compare
on_etcd put copied 2
on_etcd del copied
retry migrate compare
pack no-checkpoint

# `defrag` takes a checkpoint.
on_detcd defrag
migrate switch
on_detcd put served 1
pack following

migrate finish
on_detcd put finished 1
on_detcd defrag

# Repeating the command logs migration steps after the checkpoint, between ordinary entries.
on_detcd put finished 2
migrate finish
on_detcd put leased-in-detcd 1 --lease "$(on_detcd lease grant 8000 | cut -d' ' -f2)"
on_detcd del served
on_detcd user add bob:bob-secret
on_detcd user grant-role bob reader

token=$(post auth/authenticate '{"name": "root", "password": "secret"}' | jq -r .token)
record() { post "$1" "$2" | jq -c "{rpc: \"$1\", request: $2, response: del(.header, .TTL)}"; }
{
    for revision in $(seq 3 13); do
        record kv/range '{"key": "AA==", "range_end": "AA==", "revision": '"$revision}"
    done
    record maintenance/hashkv '{}'
    for id in $(post lease/leases '{}' | jq '.leases[].ID'); do
        record lease/timetolive '{"keys": true, "ID": '"$id}"
    done
    record auth/status '{}'
    record auth/user/list '{}'
    record auth/user/get '{"name": "bob"}'
    record auth/role/get '{"role": "reader"}'
} > "$out/finished.jsonl"
pack finished

migrate back --snapshot last.db
pack retired

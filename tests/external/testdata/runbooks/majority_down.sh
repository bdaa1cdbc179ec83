# Two of three members are down and the survivor lags. Salvaging its data must be nondestructive.
crash_with_m3_lagging

before=$(on 3 fingerprint)
detcdutl triage m3/$DATA | expect '^warning  Not examined: m1, m2'
detcdutl triage m2/$DATA m3/$DATA | expect '^best     m2' '^next     Start the members as usual'
detcdutl salvage --data-dir m3/$DATA --backup first.db
test "$(on 3 fingerprint)" = "$before"

on 3 systemctl start --no-block detcd
on 3 follow 'no-leader: Export from a stopped member' > said
expect '^saved    5 keys' < said

for n in 1 2; do on $n follow 'no-leader: A majority is down'; done
for n in 1 2 3; do on $n expect_keys 30; done

# The quorum is lost while m3 is serving. A password no longer works, but the root certificate does.
with_password() { detcdctl --cert alice.crt --key alice.key --user admin:secret "$@"; }
on 3 add_admin
on 3 with_password snapshot save before.db
for n in 1 2; do on $n systemctl kill detcd; done
(on 3 with_password snapshot save during.db 2>&1 || true) | expect '^Error'
test ! -e during.db

on 3 follow 'no-leader: Export data without a quorum'
on 3 detcdctl get --consistency=s key/30 | expect value-30

# The exported file has all keys.
on 3 systemctl kill detcd
BACKUP=survivor.db ALL=m3=https://127.0.0.3:2380
on 3 follow 'disaster: Restore a backup'
on 3 follow 'disaster: Start the restored members'
on 3 expect_keys 30

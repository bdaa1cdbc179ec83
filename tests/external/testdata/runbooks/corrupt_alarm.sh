# The operator recovers from the CORRUPT alarm, which the backup carries into the restored cluster.
start_cluster 3
on 1 put_keys 1 10

# A script cannot forge checksummed data, so it raises the alarm through the JSON gateway.
post() { # post PATH BODY [CURL_OPTION...]
  curl -sS --fail-with-body --cacert ca.crt --cert root.crt --key root.key \
    $ETCDCTL_ENDPOINTS/v3/$1 -d "$2" "${@:3}"
}
add_admin
token=$(post auth/authenticate '{"name":"admin","password":"secret"}' | grep -oP '"token":"\K[^"]+')
post maintenance/alarm '{"action":"ACTIVATE","alarm":"CORRUPT"}' -H "Authorization: $token"

expect_alarm() {
  until detcdctl alarm list | grep 'memberID:0 alarm:CORRUPT'; do kill -0 $(< $NAME/pid); sleep 0.1; done
  (detcdctl put key/1 rejected 2>&1 || true) | expect 'etcdserver: corrupt cluster'
}

for n in 1 2 3; do
  on $n expect_alarm
  on $n follow 'corruption: Fix: the CORRUPT alarm is active'
  mv member.db m$n.db
done
for n in 1 2 3; do on $n systemctl stop detcd; done

BACKUP=m2.db
for n in 1 2 3; do on $n follow 'disaster: Restore a backup' 2>&1 | expect CORRUPT 'detcdctl alarm disarm'; done
for n in 1 2 3; do on $n follow 'disaster: Start the restored members'; done
for n in 1 2 3; do on $n expect_alarm; done

detcdctl alarm disarm | expect 'alarm:CORRUPT'
on 1 put_keys 11 15
for n in 1 2 3; do on $n expect_keys 15; done
test -z "$(detcdctl alarm list)"

# A cluster is forced from the lagging m3. A watcher that has seen the lost writes must reload.
crash_with_m3_lagging
rm -r m1/var m2/var

on 3 follow 'disaster: Force a new cluster'
expect_reload() {
  # The last lost put had revision 31. Without the jump, this watch would wait silently.
  (timeout 20 detcdctl --endpoints $CLIENT_URL watch --prefix key/ --rev 32 2>&1 || true) \
    | expect 'required revision has been compacted'
}
on 3 expect_reload

# The same holds for a restore.
on 3 detcdctl snapshot save forced.db
on 3 systemctl stop detcd

BACKUP=forced.db
for n in 1 2 3; do on $n follow 'disaster: Restore a backup'; done
for n in 1 2 3; do on $n follow 'disaster: Start the restored members'; done
for n in 1 2 3; do on $n expect_keys 5; done
on 1 expect_reload

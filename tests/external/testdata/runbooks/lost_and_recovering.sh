# m1 is lost, and m2 can't start because its last put is corrupt. The intact m3 has far less.
crash_with_m3_lagging
rm -r m1/var
on 2 corrupt_put 30
for n in 2 3; do on $n systemctl start --no-block detcd; done
until grep -q "can't read its vote or the end of its log" m2/log; do sleep 0.1; done

for n in 2 3; do on $n follow 'disaster: Examine each member'; done
on 3 follow 'disaster: Compare the reports' | expect '^best     m2' '^next     Recover from entry .* using only m2'
on 2 follow 'disaster: Force a new cluster'
on 2 await_log 'removes all other members.*127.0.0.3:2380'

RUNNING=https://127.0.0.2:2379
on 1 follow 'disaster: Rejoin the cluster'

# Both voters are needed for a quorum, so a repeated command must leave this one running.
on 1 follow 'disaster: Rejoin the cluster' | expect 'nothing was changed'
on 3 follow 'disaster: Rejoin the cluster'
for n in 1 2 3; do on $n expect_keys 29; done
detcdutl salvage --data-dir m3/$DATA/set-aside/member-1 --backup old.db | expect '^saved    5 keys'

# The operator undoes a deletion. All members are then lost and restored from the archive, including
# the writes made after its base snapshot.
ARCHIVE=vault
PREFIX=key/

await_listed() { # await_listed PATTERN
  until detcdctl archive list $ARCHIVE 2>&1 | grep "$1"; do kill -0 $ARCHIVER; sleep 0.2; done
}

start_cluster 3
detcdctl archive run $ARCHIVE &
ARCHIVER=$!
await_listed 'revisions 1 to 1,'
on 1 put_keys 1 10
detcdctl del $PREFIX --prefix
await_listed 'revisions 1 to 12,'

MOMENT=11
on 1 follow 'data-loss: Find the recovery point' | expect 'revisions 11 and 12: 10$'
on 1 follow 'data-loss: Undo changes to a prefix' <<< yes
on 1 expect_keys 10

on 1 put_keys 11 15
await_listed 'revisions 1 to 18,'
kill -KILL $ARCHIVER
for n in 1 2 3; do on $n systemctl kill detcd; done

MOMENT=latest
on 1 follow 'data-loss: Restore the whole cluster'
for n in 1 2 3; do on $n follow 'disaster: Restore a backup'; done
for n in 1 2 3; do on $n follow 'disaster: Start the restored members'; done
for n in 1 2 3; do on $n expect_keys 15; done

detcdctl archive run $ARCHIVE --allow-new-cluster &
ARCHIVER=$!
await_listed 'base at revision [0-9]\{10,\},'

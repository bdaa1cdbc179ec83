# Emulates three machines with the Debian package for the scenarios in this directory.
#
# Machine N is the directory mN with the address 127.0.0.N. The unit and data directory come from
# packaging/. The test has neither systemd nor a second user, so systemctl and chown are stubbed.
# Every cluster uses mTLS on both ports and has RBAC enabled.

set -E -o pipefail
trap 'echo "failed: $BASH_COMMAND"; tail -n 8 m?/log' ERR

DATA=$(sed -n 's/^data-dir: \///p' "$SOURCE/packaging/detcd.yaml")

# Runs a command with the variables of a machine.
on() { # on N COMMAND...
  local -x NAME=m$1 PEER_URL=https://127.0.0.$1:2380 CLIENT_URL=https://127.0.0.$1:2379
  local -x ETCDCTL_ENDPOINTS=$CLIENT_URL
  "${@:2}"
}

# Rewrites absolute paths on stdin to point into the machine's directory.
relocate() { sed -E "s#([ =])/(var|etc)/#\1$PWD/$NAME/\2/#g; s#/usr/bin/##"; }

# Runs the commands in a runbook section.
follow() { # follow 'PAGE: HEADING'
  echo "== $NAME follows $1"
  relocate < "$1" > typed.sh
  . ./typed.sh
}

systemctl() { # systemctl start|stop|kill [--no-block] UNIT
  local unit=$SOURCE/packaging/${!#}.service
  test -f "$unit"
  case $1 in
    stop) end_process TERM ;;
    kill) end_process KILL ;;
    start)
      test ! -e $NAME/owned-by-root
      $(sed -n 's/^ExecStart=//p' "$unit" | relocate) >> $NAME/log 2>&1 &
      echo $! > $NAME/pid
      if [ $2 != --no-block ]; then await_serving; fi ;;
    *) false ;;
  esac
}

# `member rejoin` runs systemctl as a program. That does not wait, because a learner serves no reads.
mkdir bin
printf '#!/bin/bash\nsystemctl $1 --no-block $2\n' > bin/systemctl
chmod +x bin/systemctl
PATH=$PWD/bin:$PATH
export SOURCE
export -f systemctl relocate

end_process() { # end_process SIGNAL
  if [ -e $NAME/pid ]; then
    kill -$1 $(< $NAME/pid) || true
    wait $(< $NAME/pid) 2> /dev/null || true
    rm $NAME/pid
  fi
}

# Files restored by root are unreadable to the service user until they are chowned.
detcdutl() {
  if [ "$1 $2" = "snapshot restore" ]; then touch $NAME/owned-by-root; fi
  command detcdutl "$@"
}

chown() {
  test "$*" = "-R $(sed -n 's/^User=//p' "$SOURCE/packaging/detcd.service"): $PWD/$NAME/$DATA"
  rm $NAME/owned-by-root
}

# These loops fail if the process exits, and are otherwise bounded by the test's timeout.
await_serving() {
  until detcdctl --endpoints $CLIENT_URL get ready 2> /dev/null; do kill -0 $(< $NAME/pid); sleep 0.1; done
}

await_log() { # await_log TEXT
  until grep -q "$1" $NAME/log; do kill -0 $(< $NAME/pid); sleep 0.1; done
}

configure() {
  mkdir -p $NAME/etc/detcd
  cp ca.crt peer-ca.crt $NAME{,-peer}.{crt,key} $NAME/etc/detcd
  relocate > $NAME/etc/detcd/detcd.yaml <<END
name: $NAME
data-dir: /$DATA
listen-client-urls: $CLIENT_URL
advertise-client-urls: $CLIENT_URL
listen-peer-urls: $PEER_URL
initial-advertise-peer-urls: $PEER_URL
initial-cluster: $ALL
client-transport-security:
  cert-file: /etc/detcd/$NAME.crt
  key-file: /etc/detcd/$NAME.key
  trusted-ca-file: /etc/detcd/ca.crt
  client-cert-auth: true
peer-transport-security:
  cert-file: /etc/detcd/$NAME-peer.crt
  key-file: /etc/detcd/$NAME-peer.key
  trusted-ca-file: /etc/detcd/peer-ca.crt
  client-cert-auth: true
$MORE_SETTINGS
END
}

start_cluster() { # start_cluster SIZE
  ALL=$(seq $1 | sed 's#.*#m&=https://127.0.0.&:2380#' | paste -s -d ,)
  for n in $(seq $1); do on $n configure; on $n systemctl start --no-block detcd; done
  NAME=m1 follow 'no-leader: Connect to the cluster'
  for n in $(seq $1); do on $n await_serving; done
  NAME=m1 follow 'secure: Enable authentication and RBAC'
}

# Adds the user `admin`, who has the root role and logs in with a password.
add_admin() {
  detcdctl user add admin:secret
  detcdctl user grant-role admin root
}

# Leaves three stopped members: m3 with 5 keys and the others with 30.
crash_with_m3_lagging() {
  start_cluster 3
  on 3 put_keys 1 5
  on 3 systemctl stop detcd
  on 2 await_serving
  on 2 put_keys 6 30
  on 2 systemctl kill detcd
  on 1 systemctl kill detcd
}

put_keys() { # put_keys FIRST LAST
  for key in $(seq $1 $2); do detcdctl --endpoints $CLIENT_URL put key/$key value-$key. > /dev/null; done
}

# Also checks that RBAC is still enforced.
expect_keys() { # expect_keys COUNT
  await_serving
  (detcdctl --cert alice.crt --key alice.key get key/1 2>&1 || true) | expect 'permission denied'
  detcdctl --endpoints $CLIENT_URL get --prefix key/ --count-only -w fields | expect "\"Count\" : $1\$"
}

# Prints its input, which must have a line for each pattern.
expect() { # expect PATTERN...
  local printed=$(cat)
  echo "$printed"
  for pattern; do grep -q -- "$pattern" <<< "$printed"; done
}

# Flips one bit of a value in the log.
corrupt_put() { # corrupt_put KEY_NUMBER
  local segment=$(grep -lF value-$1. $NAME/$DATA/member/wal/*.wal)
  local offset=$(grep -aboF value-$1. $segment | cut -d : -f 1)
  printf w | dd of=$segment bs=1 seek=$offset conv=notrunc status=none
}

# Changes if any file or directory of the machine's data is written.
fingerprint() { find $NAME/var -printf '%p %s %C@\n' | sort | cksum; }

on 1 follow 'secure: Generate certificates'

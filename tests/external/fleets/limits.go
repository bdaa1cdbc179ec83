// The "limits" part contains admission control regression cases, each with a fixed memory limit.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var limits = []testCase{
	{"json-watches", setup{limit: 256 * MiB}, jsonWatches},
	{"watches-and-leases", setup{limit: 256 * MiB}, watchesAndLeases},
	{"frozen-watchers", setup{limit: 512 * MiB}, frozenWatchers},
	{"large-page", setup{limit: 256 * MiB}, largePage},
	{"large-delete", setup{limit: 256 * MiB, mayRefuse: true}, largeDelete},
	{"watched-delete", setup{limit: 128 * MiB, mayRefuse: true}, watchedDelete},
	{"watchers-catch-up", setup{limit: 128 * MiB}, watchersCatchUp},
	{"writers-and-reader", setup{limit: 512 * MiB}, writersAndReader},
	{"nested-json", setup{limit: 128 * MiB, mayRefuse: true}, nestedJSON},
	{"many-values", setup{limit: 128 * MiB}, manyValues},
	{"oversized-read", setup{limit: 128 * MiB, mayRefuse: true}, oversizedRead},
	{"long-keys", setup{limit: 96 * MiB, mayRefuse: true, threeMembers: true}, longKeys},
	{"backup", setup{limit: 256 * MiB}, backup},
}

func runLimits(ctx context.Context, selection *regexp.Regexp, results *table) {
	results.printHeader("limit, MiB", "peak RSS, MiB", "observed")
	for _, test := range limits {
		if !selection.MatchString(test.name) || ctx.Err() != nil {
			continue
		}

		test.setup.binary = *detcdPath
		result := runOnCluster(ctx, test.setup, test.run)
		results.printRow(test.name, result.failures,
			fmt.Sprint(test.setup.limit/MiB),
			fmt.Sprint(result.peakRSS/MiB),
			strings.Join(result.notes, "; "))
	}
}

// Options for a client whose requests may legitimately fail.
var expectingErrors = clientOptions{dial: fromHost(adminHost), expectsErrors: true}

// 700 watches over JSON, from one address, are all served.
func jsonWatches(t *trial, c *cluster) {
	t.parallel(700, func(int) { c.connectGateway(0).expectPuts("/leader", 1) })
	c.connect(adminHost).put("/leader", 100)
}

// 900 clients from one address, each with a watch and a keep-alive, are all served.
func watchesAndLeases(t *trial, c *cluster) {
	t.parallel(900, func(int) {
		client := c.connect(0)
		client.expectPuts("/leader", 1)
		client.renew(client.holdLease())
	})
	c.connect(adminHost).put("/leader", 100)
}

// Stalled watchers do not block another watcher, even from the same address. Their events use at
// most a fifth of the limit, so they are not evicted and catch up once they resume reading.
func frozenWatchers(t *trial, c *cluster) {
	var freezer sync.RWMutex
	waitWhileFrozen := func(int) {
		freezer.RLock()
		defer freezer.RUnlock()
	}
	t.parallel(100, func(int) {
		client := c.connectWith(clientOptions{dial: fromHost(0).delayed(waitWhileFrozen)})
		client.expectPuts("/large", 1)
	})
	bystander := c.connect(0)
	arrived := bystander.expectPuts("/other", 1)

	freezer.Lock()
	defer freezer.Unlock()
	bystander.put("/large", MB)
	t.sleep(time.Second)

	startedAt := time.Now()
	bystander.put("/other", 100)
	select {
	case <-arrived:
		t.notef("the other watch had its event after %d ms", time.Since(startedAt).Milliseconds())
	case <-time.After(patience / 2):
		t.errorf("the other watch was silent for %v", patience/2)
	}
}

// 100 clients read 30 MB of history at once, as after an outage, and all get it.
func watchersCatchUp(t *trial, c *cluster) {
	const keys = 300
	c.connect(adminHost).fill("/values/", keys, 100*kB)

	t.parallel(100, func(int) {
		events := c.connect(0).Watch(t.ctx, "/values/", clientv3.WithPrefix(), clientv3.WithRev(1))
		t.spawn(func() {
			for seen := 0; seen < keys; {
				seen += len(t.nextResponse(events).Events)
			}
		})
	})
}

// A 45 MB page fits in memory and is returned in full.
func largePage(t *trial, c *cluster) {
	client := c.connect(0)
	client.fill("/values/", 7500, 10*kB)
	client.listInPages("/values/", 7500, 4500)
}

// A delete returns either all 75 MB of previous values or an error that states its outcome.
func largeDelete(t *trial, c *cluster) {
	const keys = 7500
	client := c.connectWith(expectingErrors)
	client.fill("/values/", keys, 10*kB)

	response, err := client.Delete(t.ctx, "/values/", clientv3.WithPrefix(), clientv3.WithPrevKV())
	client.checkDelete("/values/", keys, err)
	if err == nil {
		t.checkKeys("the delete", response.PrevKvs, keys)
		t.notef("the response is complete")
	}
}

// checkDelete checks that the keys are gone if and only if the delete was reported as applied.
func (c client) checkDelete(prefix string, keys int, err error) (wasApplied bool) {
	wasApplied = true
	if err != nil {
		c.t.checkTooLarge(err)
		wasApplied = strings.Contains(err.Error(), "the write was applied")
	}

	expected := keys
	if wasApplied {
		expected = 0
	}
	if left := c.count(prefix); left != expected {
		c.t.fatalf("%d keys are left, not %d; the delete's error was: %v", left, expected, err)
	}
	return wasApplied
}

func (t *trial) checkTooLarge(err error) {
	const expected = "the response is too large"
	if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), expected) {
		t.fatalf("expected ResourceExhausted with %q, but the error was: %v", expected, err)
	}
	t.notef("`%s`", status.Convert(err).Message())
}

// A prev_kv watcher either receives all 60 MB of one delete or is canceled with a reason.
func watchedDelete(t *trial, c *cluster) {
	const keys = 6000
	client := c.connectWith(expectingErrors)
	client.fill("/values/", keys, 10*kB)

	// Use a raw stream, because etcd's client resumes evicted streams and hides the cancel reason.
	ctx, cancel := context.WithTimeout(t.ctx, patience)
	defer cancel()
	watcher := pb.NewWatchClient(c.connect(0).ActiveConnection())
	stream, err := watcher.Watch(ctx, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	t.must("watch", err)

	end := clientv3.GetPrefixRangeEnd("/values/")
	create := &pb.WatchCreateRequest{Key: []byte("/values/"), RangeEnd: []byte(end), PrevKv: true}
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	t.must("create the watcher", stream.Send(request))
	_, err = stream.Recv()
	t.must("create the watcher", err)

	_, err = client.Delete(t.ctx, "/values/", clientv3.WithPrefix())
	if !client.checkDelete("/values/", keys, err) {
		return
	}

	response, err := stream.Recv()
	t.must("the watcher got neither events nor a reason", err)
	if response.Canceled {
		if !strings.Contains(response.CancelReason, "memory") {
			t.fatalf("the reason %q does not name memory", response.CancelReason)
		}
		t.notef("cancelled: `%s`", response.CancelReason)
		return
	}

	// The events of one revision come in one response.
	var previous []*mvccpb.KeyValue
	for _, event := range response.Events {
		if event.PrevKv != nil {
			previous = append(previous, event.PrevKv)
		}
	}
	t.checkKeys("the watch", previous, keys)
	t.notef("all events have arrived")
}

// Reports how a client reading twice per second affects another client's large-write throughput.
func writersAndReader(t *trial, c *cluster) {
	const writers = 24
	// A fixed amount, because a fast disk would reach the quota within a fixed time.
	const putsEach = 60
	writer := c.connect(0)
	value := newValue(200 * kB)

	putsPerSecond := func() float64 {
		startedAt := time.Now()
		t.parallel(writers, func(i int) {
			for range putsEach {
				_, err := writer.Put(t.ctx, numbered("/values/", i), value)
				t.must("put", err)
			}
		})
		return writers * putsEach / time.Since(startedAt).Seconds()
	}

	// The first round is a warm-up: it fills the caches.
	writer.put("/small", 100)
	putsPerSecond()
	t.notef("%.0f puts/s alone", putsPerSecond())

	var isDone atomic.Bool
	defer isDone.Store(true)
	reader := c.connect(1)
	t.spawn(func() {
		for !isDone.Load() {
			reader.get("/small", 1)
			t.sleep(500 * time.Millisecond)
		}
	})
	t.sleep(time.Second)
	t.notef("%.0f beside the reader", putsPerSecond())
}

// The member survives 4 MB of nested JSON from a client without a token.
func nestedJSON(t *trial, c *cluster) {
	c.connect(adminHost).enableAuthentication()
	nest := func(opening, closing string, depth int) string {
		return strings.Repeat(opening, depth) + "{}" + strings.Repeat(closing, depth)
	}

	// All but the last stay within the parser's recursion limit.
	shapes := []struct{ name, field, element string }{
		{"arrays", "unknown", nest("[", "]", 124)},
		{"objects", "unknown", nest(`{"a":`, "}", 120)},
		{"transactions", "success", nest(`{"request_txn":{"success":[`, "]}}", 30)},
		{"one deep array", "unknown", nest("[", "]", 2*MB-10)},
	}
	for _, shape := range shapes {
		elements := strings.Repeat(shape.element+",", 4*MB/(len(shape.element)+1))
		read := `"failure":[{"request_range":{"key":"YQ=="}}]`
		body := fmt.Sprintf(`{%s,%q:[%s{}]}`, read, shape.field, elements)

		response, err := c.connectGateway(0).post("kv/txn", []byte(body))
		if err != nil {
			// The server may reject a request by closing the connection before reading the body.
			t.notef("%s: closed", shape.name)
			continue
		}
		response.Body.Close()
		t.notef("%s: %d", shape.name, response.StatusCode)
		if response.StatusCode == http.StatusOK {
			t.errorf("%s: a request without a token was served", shape.name)
		}
	}

	c.connectWith(clientOptions{dial: fromHost(1), user: "root"}).put("/alive", 100)
}

// Values need not fit in memory: 200 MB are put at full speed, and read back.
func manyValues(t *trial, c *cluster) {
	const writers = 16
	const putsEach = 125
	t.parallel(writers, func(writer int) {
		client := c.connect(0)
		for i := range putsEach {
			client.put(numbered("/values/", writer*putsEach+i), 100*kB)
		}
	})
	c.connect(0).listInPages("/values/", writers*putsEach, 50)
}

// A read larger than the memory limit fails, with or without a page size.
func oversizedRead(t *trial, c *cluster) {
	client := c.connectWith(expectingErrors)
	client.fill("/values/", 1500, 100*kB)

	for _, limit := range []int64{0, 1400} {
		_, err := client.Get(t.ctx, "/values/", clientv3.WithPrefix(), clientv3.WithLimit(limit))
		t.checkTooLarge(err)
	}
	client.get(numbered("/values/", 0), 1)
}

// Keys must fit in memory. NOSPACE is raised before they outgrow it, and the cluster can recover.
func longKeys(t *trial, c *cluster) {
	client := c.connectWith(expectingErrors)
	acknowledged := client.putLongKeysUntilNoSpace("/keys/")
	t.eventually("list the alarms", func(ctx context.Context) error {
		response, err := client.AlarmList(ctx)
		if err != nil {
			return err
		}
		for _, alarm := range response.Alarms {
			if alarm.Alarm == pb.AlarmType_NOSPACE {
				return nil
			}
		}
		return errors.New("NOSPACE is not among them")
	})

	c.restart()
	if found := client.count("/keys/"); found < acknowledged {
		t.fatalf("%d keys of %d are left after a restart", found, acknowledged)
	}
	t.notef("restarted while full")

	deleted, err := client.Delete(t.ctx, "/keys/", clientv3.WithPrefix())
	t.must("delete", err)
	_, err = client.Compact(t.ctx, deleted.Header.Revision, clientv3.WithCompactPhysical())
	t.must("compact", err)
	t.notef("deleted and compacted")

	c.restart()
	t.eventually("write again", func(ctx context.Context) error {
		// An empty AlarmMember disarms all remaining alarms.
		if _, err := client.AlarmDisarm(ctx, &clientv3.AlarmMember{}); err != nil {
			return err
		}
		_, err := client.Put(ctx, "/alive", "")
		return err
	})

	// The alarm must not come back.
	for member := range c.members {
		t.sleep(time.Second)
		client := c.connectWith(clientOptions{dial: fromHost(0), member: member})
		client.put("/keys/new", 100)
		client.list("/keys/", 1)
	}
	t.notef("restarted and written to")
}

// putLongKeysUntilNoSpace returns the number of acknowledged puts.
func (c client) putLongKeysUntilNoSpace(prefix string) int {
	const keySize = 10 * kB
	t := c.t
	var acknowledged atomic.Int64
	megabytes := func() int64 { return acknowledged.Load() * keySize / MB }
	defer func() { t.notef("%d MB of keys were accepted", megabytes()) }()

	t.parallel(8, func(int) {
		for megabytes() < 200 {
			_, err := c.Put(t.ctx, prefix+newValue(keySize), "")
			if errors.Is(err, rpctypes.ErrNoSpace) {
				return
			}

			// A busy machine may cause an election.
			etcdError, ok := errors.AsType[rpctypes.EtcdError](err)
			if ok && etcdError.Code() == codes.Unavailable {
				t.sleep(100 * time.Millisecond)
				continue
			}
			t.must("put", err)
			acknowledged.Add(1)
		}
		t.fatalf("no NOSPACE, though the keys take twice the limit")
	})

	if megabytes() < 10 {
		t.fatalf("NOSPACE, though the keys take less than a tenth of the limit")
	}
	return int(acknowledged.Load())
}

// The tools process 295 MB within a 256 MiB limit and clean up after a killed backup.
func backup(t *trial, c *cluster) {
	const keys = 2950
	member := c.members[0]
	c.connect(0).fill("/values/", keys, 100*kB)
	detcdctl := func(name string, args ...string) string {
		command := append([]string{*detcdctlPath, "--endpoints=" + member.clientURL}, args...)
		return t.runTool(program{name: name, command: command, limit: member.process.limit})
	}

	dir := filepath.Join(t.dir, "backups")
	t.must("create a directory", os.Mkdir(dir, 0o700))
	for _, stale := range []string{"detcdctl-1-2.part", "detcdctl-1-2.lock"} {
		t.must("write a stale file", os.WriteFile(filepath.Join(dir, stale), nil, 0o600))
	}

	detcdctl("backup", "backup", dir)
	files, err := filepath.Glob(filepath.Join(dir, "detcd*"))
	t.must("list the backups", err)
	if len(files) != 1 || filepath.Ext(files[0]) != ".db" {
		t.fatalf("expected one backup and no partial file, but found %v", files)
	}

	var summary struct{ TotalKey int }
	output := detcdctl("status", "snapshot", "status", files[0], "--write-out=json")
	t.must("parse the status", json.Unmarshal([]byte(output), &summary))
	if summary.TotalKey < keys {
		t.fatalf("the backup has %d keys of %d", summary.TotalKey, keys)
	}

	member.process.kill()
	dataDir := filepath.Join(t.dir, member.name)
	t.must("remove the data", os.RemoveAll(dataDir))
	detcdctl("restore", "snapshot", "restore", files[0],
		"--data-dir="+dataDir,
		"--name="+member.name,
		"--initial-cluster="+member.name+"="+member.peerURL,
		"--initial-advertise-peer-urls="+member.peerURL)

	c.restart()
	c.connect(0).listInPages("/values/", keys, 50)
}

package counter

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestBuggy(t *testing.T) { checkUnique(t, NextBuggy) }
func TestFixed(t *testing.T) { checkUnique(t, NextFixed) }

// checkUnique runs two instances for 30 seconds, and fails if a number is handed out twice.
func checkUnique(t *testing.T, next func(context.Context, *clientv3.Client) (int, error)) {
	var owners sync.Map
	var instances sync.WaitGroup
	end := time.Now().Add(30 * time.Second)

	for instance := range 2 {
		client := connect(t, instance)
		instances.Go(func() {
			// Faults may block all attempts for a while, so continue until one has succeeded.
			for succeeded := false; !t.Failed() && (!succeeded || time.Now().Before(end)); {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				number, err := next(ctx, client)
				cancel()
				if err != nil {
					t.Logf("i%d: %v", instance, err)
					time.Sleep(100 * time.Millisecond)
					continue
				}

				succeeded = true
				if owner, isTaken := owners.LoadOrStore(number, instance); isTaken {
					t.Errorf("order number %d was given to both i%d and i%d", number, owner, instance)
				}
			}
		})
	}
	instances.Wait()
}

// connect gives each instance its own endpoints, so that a fault can hit just one of them.
func connect(t *testing.T, instance int) *clientv3.Client {
	endpoints := os.Getenv(fmt.Sprint("DETCD_SIM_ENDPOINTS_", instance))
	if endpoints == "" {
		t.Fatal("run this test with: detcd-sim exec --instances 2 -- go test -count=1")
	}

	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(endpoints, ",")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

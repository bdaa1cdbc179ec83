// Package counter hands out order numbers from a counter that a distributed lock protects.
package counter

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	key = "/orders/last"
	// A short TTL, in seconds, lets a short test outlast it.
	ttl = 2
)

// NextBuggy assumes that it still holds the lock when its write arrives.
func NextBuggy(ctx context.Context, client *clientv3.Client) (int, error) {
	return withLock(ctx, client, func(_ *concurrency.Mutex, next string) error {
		_, err := client.Put(ctx, key, next)
		return err
	})
}

// NextFixed fences its write: the cluster applies it only while the lock is held.
func NextFixed(ctx context.Context, client *clientv3.Client) (int, error) {
	return withLock(ctx, client, func(mutex *concurrency.Mutex, next string) error {
		response, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(key, next)).Commit()
		if err == nil && !response.Succeeded {
			return errors.New("the lock was lost")
		}
		return err
	})
}

// withLock takes the lock, reads the counter, and calls write with the next number.
func withLock(
	ctx context.Context,
	client *clientv3.Client,
	write func(mutex *concurrency.Mutex, next string) error,
) (int, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(ttl), concurrency.WithContext(ctx))
	if err != nil {
		return 0, err
	}
	defer session.Close()

	mutex := concurrency.NewMutex(session, "/locks/orders")
	if err := mutex.Lock(ctx); err != nil {
		return 0, fmt.Errorf("failed to acquire lock: %w", err)
	}
	defer mutex.Unlock(ctx)

	response, err := client.Get(ctx, key)
	if err != nil {
		return 0, err
	}
	last := 0
	if len(response.Kvs) > 0 {
		if last, err = strconv.Atoi(string(response.Kvs[0].Value)); err != nil {
			return 0, err
		}
	}

	time.Sleep(300 * time.Millisecond) // The work in the critical section.
	return last + 1, write(mutex, strconv.Itoa(last+1))
}

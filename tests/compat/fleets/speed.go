// The "speed" part compares the throughput of two builds, with one and with ten client addresses.

package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"sync/atomic"
	"time"
)

const (
	speedClients   = 100
	speedValueSize = 256
	speedRounds    = 3
	speedDuration  = 3 * time.Second
)

type workload struct {
	name      string
	addresses int
	call      func(c client, key string)
}

func runSpeed(ctx context.Context, selection *regexp.Regexp, results *table) {
	put := func(c client, key string) { c.put(key, speedValueSize) }
	read := func(c client, key string) { c.get(key, 1) }
	workloads := []workload{
		{"puts-1-address", 1, put},
		{"puts-10-addresses", 10, put},
		{"reads-1-address", 1, read},
		{"reads-10-addresses", 10, read},
	}

	results.printHeader("before, calls/s: median (range)", "now, calls/s", "now / before")
	for _, load := range workloads {
		if !selection.MatchString(load.name) || ctx.Err() != nil {
			continue
		}

		// The builds alternate, so that other work on the machine affects both alike.
		var before series
		var now series
		for range speedRounds {
			before.measure(ctx, *beforePath, load)
			now.measure(ctx, *detcdPath, load)
		}

		failures := slices.Concat(before.failures, now.failures)
		ratio := fmt.Sprintf("%.2f", now.median()/before.median())
		results.printRow(load.name, failures, before.String(), now.String(), ratio)
	}
}

// A series holds the measurements for one build.
type series struct {
	// In requests per second.
	rates    []float64
	failures []string
}

// measure adds a round on a new member.
func (s *series) measure(ctx context.Context, binary string, load workload) {
	var rate float64
	result := runOnCluster(ctx, setup{binary: binary}, func(t *trial, c *cluster) {
		clients := make([]client, speedClients)
		t.parallel(speedClients, func(i int) {
			clients[i] = c.connect(i % load.addresses)
			clients[i].put(numbered("/keys/", i), speedValueSize)
		})

		var calls atomic.Int64
		startedAt := time.Now()
		t.parallel(speedClients, func(i int) {
			key := numbered("/keys/", i)
			for time.Since(startedAt) < speedDuration {
				load.call(clients[i], key)
				calls.Add(1)
			}
		})
		rate = float64(calls.Load()) / time.Since(startedAt).Seconds()
	})

	s.rates = append(s.rates, rate)
	s.failures = append(s.failures, result.failures...)
}

func (s *series) median() float64 {
	return slices.Sorted(slices.Values(s.rates))[len(s.rates)/2]
}

func (s *series) String() string {
	return fmt.Sprintf("%.0f (%.0f-%.0f)", s.median(), slices.Min(s.rates), slices.Max(s.rates))
}

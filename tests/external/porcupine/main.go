// Checks client histories with Porcupine, a linearizability checker that shares no code with the
// simulator. `cargo sim histories DIR` writes the histories along with the simulator's verdicts.
//
//	porcupine DIR
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"time"

	"github.com/anishathalye/porcupine"
)

// limit is the search timeout per history. A search that times out is inconclusive.
const limit = 5 * time.Second

type file struct {
	Verdict    string      `json:"verdict"`
	Operations []operation `json:"operations"`
}

type operation struct {
	Client   uint64  `json:"client"`
	Called   int64   `json:"called"`
	Returned int64   `json:"returned"`
	Request  request `json:"request"`
	// Reply is nil if the client never learned the outcome.
	Reply *reply `json:"reply"`
}

const undecided = "no end within the limit"

func main() {
	paths, err := filepath.Glob(filepath.Join(os.Args[1], "*.json"))
	if err != nil || len(paths) == 0 {
		fmt.Println("no histories in", os.Args[1], err)
		os.Exit(1)
	}
	counts := map[string]int{}
	for _, path := range paths {
		found := checkFile(path)
		counts[found]++
		if found != "consistent as told" && found != "violated as told" {
			fmt.Println(path, found)
		}
	}
	fmt.Println(counts)
	passed := counts["consistent as told"] + counts["violated as told"]
	wrong := len(paths) - passed - counts[undecided]
	fmt.Printf("%d passed, %d failed, %d undecided\n", passed, wrong, counts[undecided])

	// The search can take exponential time, so a few histories stay undecided. Many would make the
	// comparison worthless.
	if wrong > 0 || 4*counts[undecided] > len(paths) {
		os.Exit(1)
	}
}

func checkFile(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	var history file
	if err := json.Unmarshal(text, &history); err != nil {
		return err.Error()
	}
	told := func(verdict string) string {
		if history.Verdict == verdict {
			return verdict + " as told"
		}
		return verdict + ", told otherwise"
	}
	switch porcupine.CheckOperationsTimeout(model().ToModel(), operations(history), limit) {
	case porcupine.Ok:
		return told("consistent")
	case porcupine.Illegal:
		return told("violated")
	default:
		return undecided
	}
}

// operations converts a history for Porcupine. An operation with an unknown outcome may take effect
// at any time after its call, or never.
func operations(history file) []porcupine.Operation {
	var last int64
	for _, o := range history.Operations {
		last = max(last, o.Returned)
	}
	var out []porcupine.Operation
	for _, o := range history.Operations {
		returned := o.Returned
		if o.Reply == nil {
			returned = last + 1
		}
		out = append(out, porcupine.Operation{
			// Use a unique ID, because a client that timed out continues with its next request.
			ClientId: len(out), Call: o.Called, Return: returned, Input: o.Request, Output: o.Reply,
		})
	}
	return out
}

func model() *porcupine.NondeterministicModel {
	return &porcupine.NondeterministicModel{
		Init: func() []any { return []any{store{Revision: 1, Keys: []keyValue{}}} },
		Step: func(state, input, output any) []any {
			before := state.(store)
			after, answer := before.apply(input.(request))
			seen := output.(*reply)
			if seen == nil {
				if after.Revision == before.Revision {
					return []any{before}
				}
				return []any{before, after}
			}
			input.(request).overlook(&answer, seen.Answer)
			told := reply{Revision: after.Revision, Answer: answer}
			if seen.equals(told) {
				return []any{after}
			}
			return nil
		},
		Equal: func(a, b any) bool { return reflect.DeepEqual(a, b) },
	}
}

// Memory cgroups (v1 and v2), created as children of this process's cgroup without modifying it.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

type cgroup struct {
	dir  string
	isV1 bool
}

// probeCgroups disables -cgroups if none can be created, and prints how limits are enforced.
func probeCgroups() {
	if *useCgroups {
		group, err := newCgroup(128 * MiB)
		if err == nil {
			group.remove()
			fmt.Print("Each limit is a real memory cgroup.\n\n")
			return
		}
		fmt.Printf("No memory cgroup can be made: %v.\n", err)
		*useCgroups = false
	}
	fmt.Print("WITHOUT CGROUPS: members get --memory-limit-bytes, and VmHWM is checked.\n\n")
}

func ownCgroup() (cgroup, error) {
	text, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return cgroup{}, err
	}

	// A machine may have both versions. Version 2 is listed last.
	for line := range strings.SplitSeq(string(text), "\n") {
		if _, path, found := strings.Cut(line, ":memory:"); found {
			return cgroup{dir: "/sys/fs/cgroup/memory" + path, isV1: true}, nil
		}
		if path, found := strings.CutPrefix(line, "0::"); found {
			return cgroup{dir: "/sys/fs/cgroup" + path}, nil
		}
	}
	return cgroup{}, errors.New("this process is in no memory cgroup")
}

// newCgroup creates a group with a limit in bytes, and without swap.
func newCgroup(limit int) (*cgroup, error) {
	parent, err := ownCgroup()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent.dir, "detcd-fleets-")
	if err != nil {
		return nil, err
	}

	group := &cgroup{dir: dir, isV1: parent.isV1}
	if err := group.setLimit(limit); err != nil {
		group.remove()
		return nil, err
	}
	return group, nil
}

func (g *cgroup) setLimit(limit int) error {
	if g.isV1 {
		return errors.Join(g.set("memory.limit_in_bytes", limit), g.set("memory.swappiness", 0))
	}

	// A kernel without swap lacks this file.
	if err := g.set("memory.swap.max", 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return g.set("memory.max", limit)
}

func (g *cgroup) set(name string, value int) error {
	file, err := os.OpenFile(filepath.Join(g.dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = file.WriteString(strconv.Itoa(value))
	return err
}

// wrap makes a command join the group before it starts, because detcd reads its limit only once.
func (g *cgroup) wrap(command []string) []string {
	return append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, g.dir}, command...)
}

func (g *cgroup) hadOOMKill() bool {
	name := "memory.events"
	if g.isV1 {
		name = "memory.oom_control"
	}
	text, _ := os.ReadFile(filepath.Join(g.dir, name))
	kills, _ := numberAfter(string(text), "oom_kill")
	return kills > 0
}

func (g *cgroup) remove() {
	os.Remove(g.dir)
}

// numberAfter parses a "LABEL NUMBER" line, as found in kernel files and Prometheus metrics.
func numberAfter(text, label string) (number int, found bool) {
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) >= 2 && fields[0] == label {
			number, err := strconv.Atoi(fields[1])
			return number, err == nil
		}
	}
	return 0, false
}

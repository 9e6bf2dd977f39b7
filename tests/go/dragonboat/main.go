// Command dragonboat puts the load of `polyraft bench` on Dragonboat, so that `polyraft bench --against` can compare the two.
//
//	dragonboat bench --groups G --in-flight N [--seconds S] [--command-bytes B] [--data-dir DIR] [--out DIR]
//	                 [--store tan|pebble] [--workers W]
//
// Three nodes and their callers share this process. Every commit is synced, and the state machine does nothing.
// GOMAXPROCS is 16, or the number of cores if that is more, unless the environment sets it.
// tests/BENCHMARKS.md says what is unequal.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	warmUp  = time.Second
	callMax = 30 * time.Second
	// On 2 cores, Dragonboat is up to three times as fast with this GOMAXPROCS as with Go's default.
	procsMin = 16
)

type options struct {
	groups, inFlight, seconds, commandBytes, workers uint64
	store, dataDir, out                              string
}

// measurement has the fields that `polyraft bench --against` reads.
type measurement struct {
	OpsPerSecond float64 `json:"ops_per_second"`
	P50          int64   `json:"p50_us"`
	P99          int64   `json:"p99_us"`
	CPUPerOp     float64 `json:"cpu_us_per_op"`
	FailedCalls  uint64  `json:"failed_calls"`
}

func main() {
	// Memory is not what is compared, and the collector would take a share of the cores.
	debug.SetGCPercent(400)
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(max(procsMin, runtime.NumCPU()))
	}
	o, err := parse(os.Args[1:])
	if err == nil {
		err = run(o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "dragonboat:", err)
		os.Exit(1)
	}
}

func parse(arguments []string) (o options, err error) {
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.Uint64Var(&o.groups, "groups", 0, "Raft groups")
	flags.Uint64Var(&o.inFlight, "in-flight", 0, "callers over all groups")
	flags.Uint64Var(&o.seconds, "seconds", 5, "seconds that are measured, after one of warm-up")
	flags.Uint64Var(&o.commandBytes, "command-bytes", 128, "bytes of one command")
	flags.StringVar(&o.dataDir, "data-dir", "", "where the nodes keep their data (default: a temporary directory)")
	flags.StringVar(&o.out, "out", "", "where to write the figures")
	flags.StringVar(&o.store, "store", "", "the log store, tan or pebble (default: the faster one for the load)")
	flags.Uint64Var(&o.workers, "workers", 0, "workers of each kind on a node (default: the best number for the load)")
	if len(arguments) == 0 || arguments[0] != "bench" {
		return o, errors.New("the only command is `bench`; see `bench --help`")
	}
	if err := flags.Parse(arguments[1:]); err != nil {
		return o, err
	}
	if o.groups == 0 || o.inFlight == 0 || o.seconds == 0 {
		return o, errors.New("--groups, --in-flight and --seconds must be at least 1")
	}
	store, workers := bestSettings(o)
	if o.store == "" {
		o.store = store
	}
	if o.workers == 0 {
		o.workers = workers
	}
	return o, nil
}

func run(o options) error {
	dir, err := os.MkdirTemp(o.dataDir, "dragonboat-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	cluster, err := start(dir, o)
	defer cluster.stop()
	if err != nil {
		return err
	}
	result, err := measure(cluster, o)
	if err != nil {
		return err
	}
	text, err := json.Marshal(result)
	if err != nil {
		return err
	}
	fmt.Printf("%s with %d workers and GOMAXPROCS=%d: %s\n", o.store, o.workers, runtime.GOMAXPROCS(0), text)
	if o.out == "" {
		return nil
	}
	if err := os.MkdirAll(o.out, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(o.out, fmt.Sprintf("custom-%dx%d.json", o.groups, o.inFlight)), text, 0o644)
}

// measure runs a closed loop: each caller proposes on its group's leader, waits, and proposes again.
func measure(cluster *cluster, o options) (measurement, error) {
	var measuring, over atomic.Bool
	var failed atomic.Uint64
	var callers sync.WaitGroup
	command, latencies := make([]byte, o.commandBytes), make([][]time.Duration, o.inFlight)
	for caller := range o.inFlight {
		callers.Go(func() {
			propose := cluster.proposer(1 + caller%o.groups)
			for !over.Load() {
				began := time.Now()
				if !propose(command) {
					failed.Add(1)
					time.Sleep(time.Millisecond)
				} else if measuring.Load() {
					latencies[caller] = append(latencies[caller], time.Since(began))
				}
			}
		})
	}
	time.Sleep(warmUp)
	began, before := time.Now(), processorTime()
	measuring.Store(true)
	time.Sleep(time.Duration(o.seconds) * time.Second)
	measuring.Store(false)
	took, used := time.Since(began), processorTime()-before
	over.Store(true)
	callers.Wait()
	all := slices.Concat(latencies...)
	if len(all) == 0 {
		return measurement{}, errors.New("no call succeeded")
	}
	slices.Sort(all)
	ops := float64(len(all))
	return measurement{
		OpsPerSecond: ops / took.Seconds(),
		P50:          all[len(all)/2].Microseconds(),
		P99:          all[len(all)*99/100].Microseconds(),
		CPUPerOp:     float64(used.Microseconds()) / ops,
		FailedCalls:  failed.Load(),
	}, nil
}

func processorTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

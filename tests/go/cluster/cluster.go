// Package cluster runs polyraft nodes, or members of the reference etcd, as processes on loopback.
package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"time"
)

var (
	// Polyraft is the path of the binary under test.
	Polyraft = flag.String("polyraft", "", "path of the polyraft binary")
	// Reference is the path of the etcd that go.mod names.
	Reference = flag.String("reference", "", "path of the reference etcd")
	// IsEtcd says that clusters consist of the reference etcd.
	IsEtcd = flag.Bool("etcd", false, "run against the reference etcd instead of polyraft")
)

// Timeout bounds every wait for something that takes seconds on an idle machine.
const Timeout = 2 * time.Minute

// Options describe a cluster.
type Options struct {
	Nodes int
	// Keyspaces beside "default". etcd has none.
	Keyspaces []string
	// ProgressInterval is the time between a watcher's progress notifications.
	ProgressInterval time.Duration
}

// Cluster is a set of running nodes with their files.
type Cluster struct {
	Nodes []*Node
	dir   string
}

// Start returns a new cluster once all of its nodes serve. The caller must call Stop.
func Start(options Options) (*Cluster, error) {
	dir, err := os.MkdirTemp("", "cluster")
	if err != nil {
		return nil, err
	}
	c := &Cluster{dir: dir}
	if err := c.start(options); err != nil {
		logs := c.Logs()
		c.Stop()
		return nil, fmt.Errorf("the cluster does not start: %w\n%s", err, logs)
	}
	return c, nil
}

func (c *Cluster) start(options Options) error {
	if options.ProgressInterval == 0 {
		options.ProgressInterval = 10 * time.Minute
	}
	for id := 1; id <= options.Nodes; id++ {
		c.Nodes = append(c.Nodes, newNode(id, c.dir))
	}
	configure := configurePolyraft
	if *IsEtcd {
		configure = configureEtcd
	}
	err := configure(c, options)
	for _, node := range c.Nodes {
		if err == nil {
			err = node.Start()
		}
	}
	for _, node := range c.Nodes {
		if err == nil {
			err = node.AwaitServing()
		}
	}
	return err
}

// Stop kills the nodes and removes their files.
func (c *Cluster) Stop() {
	for _, node := range c.Nodes {
		node.Kill()
	}
	os.RemoveAll(c.dir)
}

// Logs returns the last lines of every node's log.
func (c *Cluster) Logs() (logs string) {
	for _, node := range c.Nodes {
		logs += fmt.Sprintf("log of node %d:\n%s\n", node.ID, node.logTail())
	}
	return logs
}

// ErrFinal marks an error after which Retry gives up.
var ErrFinal = errors.New("final")

// Retry calls attempt until it succeeds, and returns its last error after Timeout.
func Retry(attempt func(context.Context) error) error {
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), Timeout/8)
		err := attempt(ctx)
		cancel()
		if err == nil || errors.Is(err, ErrFinal) || time.Since(start) > Timeout {
			return err
		}
	}
}

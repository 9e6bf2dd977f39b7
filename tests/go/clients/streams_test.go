package clients

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"polyraft/tests/cluster"
)

var (
	leaseCount  = flag.Int("leases", 3000, "number of leases, and of watchers")
	changeCount = flag.Int("changes", 2, "number of leader changes")
	leaseTTL    = flag.Duration("ttl", 30*time.Second, "time to live of each lease")
)

// One connection to the first node carries all leases and watchers through the leader changes.
func TestStreams(t *testing.T) {
	c := startCluster(t, 3)
	// A follower must forward the renewals, so the client begins on one.
	must(t, c.MoveLeader(c.Nodes[1]))
	history := newTimeline(t)
	config := c.Nodes[0].ClientConfig(observeConnection(history)...)
	// The client drops a lease whose first renewal takes longer than this.
	config.DialTimeout = *leaseTTL
	client, writer := connect(t, config), connect(t, c.Nodes[0].ClientConfig())
	// Cleanups run in reverse: the timeline closes before the clients end their streams.
	t.Cleanup(history.close)

	history.begin("grants")
	leases := keepLeases(t, client, history)
	history.begin("watch requests")
	watchers := startWatchers(t, client, history)
	history.begin("first events")
	must(t, watchers.writeRound(writer))
	watchers.awaitEvents(t)
	for change := 1; change <= *changeCount; change++ {
		how, changeLeader := "MoveLeader", moveLeader
		if change%2 == 0 {
			how, changeLeader = "kill -9", killLeader
		}
		history.begin(fmt.Sprintf("change %d, by %s", change, how))
		written := make(chan error, 1)
		go func() { written <- watchers.writeRound(writer) }()
		must(t, changeLeader(c))
		must(t, <-written)
		must(t, watchers.writeRound(writer))
		leases.awaitRenewals(t)
		watchers.awaitEvents(t)
	}
	// A new leader gives each lease its whole time again. Only renewals carry a lease beyond that.
	history.begin("one more time to live")
	time.Sleep(*leaseTTL + *leaseTTL/4)
	history.begin("last checks")
	leases.checkAlive(t, writer)
	must(t, watchers.writeRound(writer))
	watchers.awaitEvents(t)
}

// moveLeader makes another node the leader, but never the client's.
func moveLeader(c *cluster.Cluster) error {
	leader, err := cluster.Leader(c.Nodes)
	if err != nil {
		return err
	}
	return c.MoveLeader(without(c.Nodes[1:], leader)[0])
}

// killLeader kills the leader, and restarts it once the other nodes have elected a new one.
func killLeader(c *cluster.Cluster) error {
	leader, err := cluster.Leader(c.Nodes)
	if err == nil && leader == c.Nodes[0] {
		leader, err = c.Nodes[1], c.MoveLeader(c.Nodes[1])
	}
	if err != nil {
		return err
	}
	leader.Kill()
	if _, err := cluster.Leader(without(c.Nodes, leader)); err != nil {
		return err
	}
	if err := leader.Start(); err != nil {
		return err
	}
	return leader.AwaitServing()
}

func without(nodes []*cluster.Node, node *cluster.Node) []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(other *cluster.Node) bool { return other == node })
}

// concurrently calls action for 0 to count-1. Each worker stops at its first error.
func concurrently(t *testing.T, count int, action func(int) error) {
	t.Helper()
	const workers = 64
	var group sync.WaitGroup
	var failures [workers]error
	for worker := range workers {
		group.Go(func() {
			for at := worker; at < count && failures[worker] == nil; at += workers {
				failures[worker] = action(at)
			}
		})
	}
	group.Wait()
	for _, err := range failures {
		must(t, err)
	}
}

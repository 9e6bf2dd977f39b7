package main

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"
)

const (
	nodes        = 3
	formationMax = 2 * time.Minute
)

// bestSettings are the fastest that were found on 2 cores, where more workers make smaller batches. tan reserves 64 MB of
// disk for each replica, so it is no choice for hundreds of groups.
func bestSettings(o options) (store string, workers uint64) {
	if o.groups <= 16 {
		return "tan", 1
	}
	return "pebble", 1
}

// sink takes every command and keeps nothing.
type sink struct{}

func (sink) Update(statemachine.Entry) (statemachine.Result, error) {
	return statemachine.Result{}, nil
}
func (sink) Lookup(any) (any, error) { return nil, nil }
func (sink) Close() error            { return nil }

func (sink) SaveSnapshot(io.Writer, statemachine.ISnapshotFileCollection, <-chan struct{}) error {
	return nil
}

func (sink) RecoverFromSnapshot(io.Reader, []statemachine.SnapshotFile, <-chan struct{}) error {
	return nil
}

type cluster struct {
	hosts []*dragonboat.NodeHost
}

// start returns once every group has a leader. The cluster must be stopped after an error too.
func start(dir string, o options) (*cluster, error) {
	c := &cluster{}
	for _, name := range []string{"config", "dragonboat", "logdb", "pebblekv", "raft", "raftpb", "rsm", "tan", "transport"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	members, err := freeAddresses()
	if err != nil {
		return c, err
	}
	for node := uint64(1); node <= nodes; node++ {
		settings, err := hostConfig(filepath.Join(dir, fmt.Sprint(node)), members[node], o)
		if err != nil {
			return c, err
		}
		host, err := dragonboat.NewNodeHost(settings)
		if err != nil {
			return c, err
		}
		c.hosts = append(c.hosts, host)
	}
	newMachine := func(uint64, uint64) statemachine.IStateMachine { return sink{} }
	for group := uint64(1); group <= o.groups; group++ {
		for at, host := range c.hosts {
			replica := config.Config{ShardID: group, ReplicaID: uint64(at + 1), HeartbeatRTT: 2, ElectionRTT: 10, CheckQuorum: true}
			if err := host.StartReplica(members, false, newMachine, replica); err != nil {
				return c, err
			}
		}
	}
	until := time.Now().Add(formationMax)
	for group := uint64(1); group <= o.groups; group++ {
		for c.leader(group) == nil {
			if time.Now().After(until) {
				return c, fmt.Errorf("group %d has no leader after %v", group, formationMax)
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	return c, nil
}

func hostConfig(dir, address string, o options) (config.NodeHostConfig, error) {
	expert := config.GetDefaultExpertConfig()
	expert.Engine.ExecShards, expert.Engine.CommitShards, expert.Engine.ApplyShards = o.workers, o.workers, o.workers
	expert.LogDB.Shards = o.workers
	switch o.store {
	case "tan":
		expert.LogDBFactory = tan.Factory
	case "pebble":
	default:
		return config.NodeHostConfig{}, fmt.Errorf("--store %s: is tan or pebble", o.store)
	}
	return config.NodeHostConfig{NodeHostDir: dir, RaftAddress: address, RTTMillisecond: 200, Expert: expert}, nil
}

func freeAddresses() (map[uint64]string, error) {
	addresses := map[uint64]string{}
	for node := uint64(1); node <= nodes; node++ {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		// All are held until the last is found, so that no two are the same.
		defer listener.Close()
		addresses[node] = listener.Addr().String()
	}
	return addresses, nil
}

func (c *cluster) leader(group uint64) *dragonboat.NodeHost {
	leader, _, isKnown, err := c.hosts[0].GetLeaderID(group)
	if err != nil || !isKnown {
		return nil
	}
	return c.hosts[leader-1]
}

// proposer returns a call that tells whether its command was applied. It has no session, which is the faster way.
func (c *cluster) proposer(group uint64) func(command []byte) bool {
	host := c.leader(group)
	if host == nil {
		host = c.hosts[0]
	}
	session := host.GetNoOPSession(group)
	return func(command []byte) bool {
		request, err := host.Propose(session, command, callMax)
		if err != nil {
			return false
		}
		defer request.Release()
		result := <-request.ResultC()
		return result.Completed()
	}
}

func (c *cluster) stop() {
	// Those that stop later lose their connections.
	logger.GetLogger("transport").SetLevel(logger.CRITICAL)
	for _, host := range c.hosts {
		host.Close()
	}
}

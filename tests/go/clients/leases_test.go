package clients

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"polyraft/tests/cluster"
)

// keptLeases are the leases of TestStreams. Each has one key.
type keptLeases struct {
	all     []keptLease
	history *timeline
}

type keptLease struct {
	id       clientv3.LeaseID
	renewals atomic.Int64
	isLost   atomic.Bool
}

func leaseKey(at int) string { return fmt.Sprintf("leased/%d", at) }

// keepLeases grants the leases, and keeps each alive from its grant on.
func keepLeases(t *testing.T, client *clientv3.Client, history *timeline) *keptLeases {
	leases := &keptLeases{all: make([]keptLease, *leaseCount), history: history}
	concurrently(t, len(leases.all), func(at int) error {
		lease := &leases.all[at]
		err := cluster.Retry(func(ctx context.Context) error {
			granted, err := client.Grant(ctx, int64(leaseTTL.Seconds()))
			if err == nil {
				lease.id = granted.ID
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("grant %d: %w", at, err)
		}
		renewals, err := client.KeepAlive(context.Background(), lease.id)
		if err != nil {
			return fmt.Errorf("keep-alive %d: %w", at, err)
		}
		go lease.follow(renewals, history)
		return cluster.Retry(func(ctx context.Context) error {
			_, err := client.Put(ctx, leaseKey(at), "", clientv3.WithLease(lease.id))
			if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				history.lose("a lease before its key was written", leaseKey(at))
				return nil
			}
			return err
		})
	})
	return leases
}

func (l *keptLease) follow(renewals <-chan *clientv3.LeaseKeepAliveResponse, history *timeline) {
	last := time.Now()
	for range renewals {
		l.renewals.Add(1)
		last = time.Now()
	}
	history.lose("a lease in the client", fmt.Sprintf("%x, after %d renewals and %.1f s without one",
		l.id, l.renewals.Load(), time.Since(last).Seconds()))
	l.isLost.Store(true)
}

// awaitRenewals waits until each lease is renewed once more, or lost. The client gives up after one time to live.
func (l *keptLeases) awaitRenewals(t *testing.T) {
	before := make([]int64, len(l.all))
	for at := range l.all {
		before[at] = l.all[at].renewals.Load()
	}
	deadline := time.Now().Add(*leaseTTL + cluster.Timeout)
	for at := range l.all {
		for lease := &l.all[at]; lease.renewals.Load() == before[at] && !lease.isLost.Load(); {
			if time.Now().After(deadline) {
				t.Fatalf("lease %x is neither renewed nor given up", lease.id)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

// checkAlive asks the server for every lease and its key.
func (l *keptLeases) checkAlive(t *testing.T, client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Timeout)
	defer cancel()
	pairs, err := client.Get(ctx, "leased/", clientv3.WithPrefix())
	must(t, err)
	listed, err := client.Leases(ctx)
	must(t, err)
	leaseOf, isAlive := map[string]clientv3.LeaseID{}, map[clientv3.LeaseID]bool{}
	for _, pair := range pairs.Kvs {
		leaseOf[string(pair.Key)] = clientv3.LeaseID(pair.Lease)
	}
	for _, lease := range listed.Leases {
		isAlive[lease.ID] = true
	}
	for at := range l.all {
		if !isAlive[l.all[at].id] {
			l.history.lose("a lease in the server", fmt.Sprintf("%x", l.all[at].id))
		}
		if leaseOf[leaseKey(at)] != l.all[at].id {
			l.history.lose("a leased key", leaseKey(at))
		}
	}
}

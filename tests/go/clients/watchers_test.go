package clients

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"polyraft/tests/cluster"
)

// keyWatchers are the watchers of TestStreams. Each watches a key of its own, which is written once per round.
type keyWatchers struct {
	all     []keyWatcher
	rounds  int64
	history *timeline
}

type keyWatcher struct {
	key    string
	events atomic.Int64
	isLost atomic.Bool
}

// startWatchers returns once the server has confirmed every watcher.
func startWatchers(t *testing.T, client *clientv3.Client, history *timeline) *keyWatchers {
	watchers := &keyWatchers{all: make([]keyWatcher, *leaseCount), history: history}
	ctx, cancel := context.WithCancel(client.Ctx())
	// Watch blocks until the confirmation, and only the end of its context interrupts it.
	stalled := time.AfterFunc(cluster.Timeout, cancel)
	defer stalled.Stop()
	for at := range watchers.all {
		watcher := &watchers.all[at]
		watcher.key = fmt.Sprintf("watched/%d", at)
		go watcher.follow(client.Watch(ctx, watcher.key), history)
		if !stalled.Reset(cluster.Timeout) {
			t.Fatalf("the watcher of %s is not confirmed", watcher.key)
		}
	}
	return watchers
}

// follow expects event n to be version n of the key, with the value n.
func (w *keyWatcher) follow(responses clientv3.WatchChan, history *timeline) {
	var cause error
	for response := range responses {
		cause = response.Err()
		for _, event := range response.Events {
			round, pair := w.events.Load()+1, event.Kv
			value := strconv.FormatInt(round, 10)
			if string(pair.Key) != w.key || pair.Version != round || string(pair.Value) != value {
				history.lose("the order of events", fmt.Sprintf("event %d of %s is %v", round, w.key, event))
			}
			w.events.Add(1)
		}
	}
	history.lose("a watcher", fmt.Sprintf("%s, after %d events: %v", w.key, w.events.Load(), cause))
	w.isLost.Store(true)
}

// writeRound writes every key exactly once. A comparison of the version makes it safe to repeat a transaction.
func (w *keyWatchers) writeRound(client *clientv3.Client) error {
	const keysPerTransaction = 50
	w.rounds++
	for first := 0; first < len(w.all); first += keysPerTransaction {
		var puts []clientv3.Op
		for at := first; at < min(first+keysPerTransaction, len(w.all)); at++ {
			puts = append(puts, clientv3.OpPut(w.all[at].key, strconv.FormatInt(w.rounds, 10)))
		}
		isDue := clientv3.Compare(clientv3.Version(w.all[first].key), "=", w.rounds-1)
		err := cluster.Retry(func(ctx context.Context) error {
			_, err := client.Txn(ctx).If(isDue).Then(puts...).Commit()
			if err != nil {
				w.history.note("a repeated write", err.Error())
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("round %d of writes: %w", w.rounds, err)
		}
	}
	return nil
}

// awaitEvents waits until each watcher has one event per round.
func (w *keyWatchers) awaitEvents(t *testing.T) {
	deadline, isSilent := time.Now().Add(cluster.Timeout), false
	for at := range w.all {
		watcher := &w.all[at]
		for watcher.events.Load() < w.rounds && !watcher.isLost.Load() && time.Now().Before(deadline) {
			time.Sleep(50 * time.Millisecond)
		}
		if events := watcher.events.Load(); events != w.rounds && !watcher.isLost.Load() {
			w.history.lose("the events of a watcher", fmt.Sprintf("%s has %d of %d", watcher.key, events, w.rounds))
			isSilent = true
		}
	}
	if isSilent {
		t.FailNow()
	}
}

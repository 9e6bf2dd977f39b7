// Package rig has what the tests of both Go clients share.
package rig

import (
	"flag"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Wait limits one wait. It is far above what a slow and busy machine needs.
const Wait = 2 * time.Minute

var (
	bootstrap = flag.String("bootstrap", "", "HOST:PORT of every broker; broker N, from 1, has the rack rN")
	isKafka   = flag.Bool("kafka", false, "the brokers are Kafka's, which refuses less")
	names     atomic.Int64
)

// Brokers returns their addresses.
func Brokers() []string { return strings.Split(*bootstrap, ",") }

// Unique returns a new name for a topic or group.
func Unique() string { return fmt.Sprint("go-", names.Add(1)) }

// Values returns distinct texts that compress well.
func Values(count int, prefix string) []string {
	values := make([]string, count)
	for at := range values {
		values[at] = fmt.Sprintf("%s-%04d-%s", prefix, at, strings.Repeat("x", 100))
	}
	return values
}

// OK ends the test on an error.
func OK(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Equal ends the test on a difference.
func Equal[T any](t *testing.T, seen, expected T) {
	t.Helper()
	if !reflect.DeepEqual(seen, expected) {
		t.Fatalf("expected %.600s\n but got %.600s", fmt.Sprint(expected), fmt.Sprint(seen))
	}
}

// Eventually waits for a condition: as in Kafka, a broker may learn of a change a little later.
func Eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(Wait); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

// Refused requires an error that contains `part`, long before a client's default timeout.
func Refused(t *testing.T, part string, action func() error) {
	t.Helper()
	if *isKafka {
		t.Skip("Kafka does not refuse this")
	}
	began := time.Now()
	err := action()
	if err == nil || !strings.Contains(err.Error(), part) || time.Since(began) > 30*time.Second {
		t.Fatalf("expected a quick refusal with %q, but got %v after %v", part, err, time.Since(began))
	}
}

// A Member records what a group's consumer has been given, and how much was taken from it.
type Member struct {
	lock       sync.Mutex
	partitions []int32
	revoked    int
	// Leave closes the consumer.
	Leave func()
}

// Assign adds partitions.
func (m *Member) Assign(partitions []int32) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.partitions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.partitions, partitions))))
}

// Revoke removes partitions.
func (m *Member) Revoke(partitions []int32) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.partitions = slices.DeleteFunc(m.partitions, func(own int32) bool { return slices.Contains(partitions, own) })
	m.revoked += len(partitions)
}

func (m *Member) state() ([]int32, int) {
	m.lock.Lock()
	defer m.lock.Unlock()
	return slices.Clone(m.partitions), m.revoked
}

func share(t *testing.T, group ...*Member) {
	t.Helper()
	Eventually(t, fmt.Sprint(len(group), " members to share four partitions"), func() bool {
		var all []int32
		for _, member := range group {
			own, _ := member.state()
			if all = append(all, own...); len(own) != 4/len(group) {
				return false
			}
		}
		slices.Sort(all)
		return slices.Equal(all, []int32{0, 1, 2, 3})
	})
}

// Rebalance lets a second member come and go on four partitions. Its coming must take `revoked` from the first.
func Rebalance(t *testing.T, revoked int, join func() *Member) {
	first := join()
	defer first.Leave()
	share(t, first)
	_, before := first.state()
	second := join()
	share(t, first, second)
	_, after := first.state()
	Equal(t, after-before, revoked)
	second.Leave()
	share(t, first)
}

// Restart requires that a static member gets its partitions back, and that the other notices nothing.
func Restart(t *testing.T, join func(instance string) *Member) {
	first := join("a")
	defer first.Leave()
	share(t, first)
	second := join("b")
	share(t, first, second)
	_, before := first.state()
	second.Leave()
	second = join("b")
	defer second.Leave()
	share(t, first, second)
	_, after := first.state()
	Equal(t, after, before)
}

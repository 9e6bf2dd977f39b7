package clients

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// timeline logs the phases of TestStreams, and sums up what happened in each.
type timeline struct {
	t     *testing.T
	start time.Time

	mutex     sync.Mutex
	incidents []*incident
	isClosed  bool
}

// incident counts the occurrences of one thing in one phase.
type incident struct {
	what, example string
	isLoss        bool
	count         int
	first, last   time.Duration
}

func newTimeline(t *testing.T) *timeline {
	return &timeline{t: t, start: time.Now()}
}

// begin reports the phase before, and starts a new one.
func (l *timeline) begin(phase string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.report()
	l.t.Logf("%5.1f s: %s", time.Since(l.start).Seconds(), phase)
}

// close reports the last phase. Later incidents are ignored.
func (l *timeline) close() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.report()
	l.isClosed = true
}

// lose records an incident that fails the test.
func (l *timeline) lose(what, example string) { l.record(what, example, true) }

// note records an incident that a client recovers from.
func (l *timeline) note(what, example string) { l.record(what, example, false) }

func (l *timeline) record(what, example string, isLoss bool) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.isClosed {
		return
	}
	now := time.Since(l.start)
	for _, known := range l.incidents {
		if known.what == what {
			known.count, known.last = known.count+1, now
			return
		}
	}
	l.incidents = append(l.incidents, &incident{what, example, isLoss, 1, now, now})
}

func (l *timeline) report() {
	for _, i := range l.incidents {
		line := fmt.Sprintf("%d × %s, from %.1f s to %.1f s; the first: %s",
			i.count, i.what, i.first.Seconds(), i.last.Seconds(), i.example)
		if i.isLoss {
			l.t.Error("    LOST " + line)
		} else {
			l.t.Log("    " + line)
		}
	}
	l.incidents = nil
}

package main

// One series of requests, and the comparison of each pair of responses.

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const stepsPerEpisode = 80

// An abandoned is the value of a panic that ends an episode. It is empty if the reason is already reported.
type abandoned string

// A side is one of the two servers, with the names that it has chosen itself.
type side struct {
	connection
	// Member ids and producer ids, by the episode's names for them.
	members   map[string]string
	producers map[string]int64
	// The leader epoch of each partition.
	epochs map[place]int32
	// The id that each topic had last.
	ids map[string][16]byte
}

type episode struct {
	*rand.Rand
	seed     uint64
	sides    [2]*side
	versions map[int16]versionRange
	results  *report
	verbose  bool
	// What is unusual about the next request.
	notes       []string
	topics      map[string]*topic
	trimmed     map[place]bool
	producers   []*producer
	group       group
	barriers    int
	transactors []*transactor
	// Whether those speak the protocol of KIP-890.
	raisesEpochs bool
	// The kinds of requests so far.
	sent map[kmsg.Key]bool
}

func newEpisode(seed uint64, addresses [2]string, versions map[int16]versionRange, results *report, verbose bool) *episode {
	e := &episode{Rand: rand.New(rand.NewPCG(seed, 0)), seed: seed, versions: versions, results: results, verbose: verbose}
	for at, address := range addresses {
		e.sides[at] = &side{connection{address: address}, map[string]string{}, map[string]int64{}, map[place]int32{}, map[string][16]byte{}}
	}
	e.topics, e.trimmed = map[string]*topic{}, map[place]bool{}
	e.sent = map[kmsg.Key]bool{}
	e.group = group{name: e.name("group"), state: dead}
	return e
}

func (e *episode) run() {
	defer e.cleanUp()
	defer func() {
		switch reason := recover().(type) {
		case nil:
		case abandoned:
			if reason != "" {
				e.results.addDifference(string(reason), fmt.Sprintf("seed %d", e.seed))
			}
		default:
			panic(reason)
		}
	}()
	e.prepare()
	steps := [][]func(){e.logSteps(), e.logSteps(), e.groupSteps(), e.topicSteps()}
	main := steps[e.seed%4]
	if e.seed%defaultsEvery == 0 {
		main = e.defaultsSteps()
		defer e.unsetDefaults()
	} else if e.seed%transactionsEvery == 1 {
		main = e.transactionSteps()
	}
	for range stepsPerEpisode {
		if e.chance(85) {
			pick(e, main...)()
		} else {
			pick(e, pick(e, steps...)...)()
		}
	}
}

func (e *episode) name(suffix string) string { return fmt.Sprintf("e%d-%s", e.seed, suffix) }

func (e *episode) chance(percent int) bool { return e.IntN(100) < percent }

func pick[T any](e *episode, choices ...T) T { return choices[e.IntN(len(choices))] }

// unusual is true now and then, and notes it for the report.
func (e *episode) unusual(percent int, note string) bool {
	if !e.chance(percent) {
		return false
	}
	e.note(note)
	return true
}

func (e *episode) note(note string) {
	if !slices.Contains(e.notes, note) {
		e.notes = append(e.notes, note)
	}
}

// versioned gives the request a random version.
func versioned[R kmsg.Request](e *episode, request R) R {
	versions := e.versions[request.Key()]
	request.SetVersion(versions.min + int16(e.IntN(int(versions.max-versions.min+1))))
	return request
}

// both sends the request to both servers, compares the responses, and returns Kafka's.
// `adapt` puts a server's own names into the request.
func (e *episode) both(request kmsg.Request, adapt ...func(*side)) kmsg.Response {
	responses := e.send(request, adapt...)
	e.compare(request, responses)
	return responses[0]
}

func (e *episode) send(request kmsg.Request, adapt ...func(*side)) (responses [2]kmsg.Response) {
	for at, s := range e.sides {
		for _, change := range adapt {
			change(s)
		}
		responses[at] = s.call(request)
	}
	return responses
}

var listKeys = regexp.MustCompile(`\[[^]]*]`)

func (e *episode) compare(request kmsg.Request, responses [2]kmsg.Response) {
	e.noteBesideTransactions(kmsg.Key(request.Key()))
	api, notes := kmsg.NameForKey(request.Key()), e.notes
	e.notes = nil
	kafka, polyraft := e.flatten(e.sides[0], responses[0]), e.flatten(e.sides[1], responses[1])
	if e.verbose {
		fmt.Printf("%s %v\n    %v\n", describe(request), notes, kafka)
	}
	e.count(api, kafka, polyraft)
	for _, path := range differences(kafka, polyraft) {
		found := difference{api, notes, listKeys.ReplaceAllString(path, ""), kafka[path], polyraft[path]}
		if !found.isIntended() {
			e.results.addDifference(found.kind(), fmt.Sprintf("seed %d %v: %s\nKafka:    %.600s\npolyraft: %.600s",
				e.seed, notes, describe(request), kafka.without(polyraft), polyraft.without(kafka)))
		} else if e.results.addIntended(); !isErrorCode(path) {
			continue
		}
		if !onlyReads(request) && !sameOutcomes(kafka, polyraft) {
			panic(abandoned(""))
		}
		return
	}
}

func (e *episode) count(api string, kafka, polyraft fields) {
	e.results.Lock()
	defer e.results.Unlock()
	e.results.requests++
	for path, value := range kafka {
		if isErrorCode(path) && polyraft[path] == value {
			e.results.agreed[api+value] = true
		}
	}
}

// differences returns their paths, error codes first, since other differences follow from those.
func differences(kafka, polyraft fields) []string {
	paths := slices.Concat(slices.Collect(maps.Keys(kafka.without(polyraft))), slices.Collect(maps.Keys(polyraft.without(kafka))))
	slices.Sort(paths)
	paths = slices.Compact(paths)
	codes := slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return !isErrorCode(path) })
	return append(codes, slices.DeleteFunc(paths, isErrorCode)...)
}

// sameOutcomes tells whether the responses differ only in the reasons for refusals.
func sameOutcomes(kafka, polyraft fields) bool {
	return !slices.ContainsFunc(differences(kafka, polyraft), func(path string) bool {
		return !isErrorCode(path) || kafka[path] == noError || polyraft[path] == noError
	})
}

func onlyReads(request kmsg.Request) bool {
	return slices.Contains([]kmsg.Key{kmsg.Metadata, kmsg.DescribeConfigs, kmsg.Fetch, kmsg.ListOffsets, kmsg.OffsetFetch,
		kmsg.OffsetForLeaderEpoch, kmsg.DescribeGroups, kmsg.ListGroups, kmsg.Heartbeat, kmsg.FindCoordinator,
		kmsg.DescribeTransactions, kmsg.ListTransactions}, kmsg.Key(request.Key()))
}

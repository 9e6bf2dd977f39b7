// Sends the same random requests to one Kafka broker and to one polyraft node, and compares the responses.
//
// An episode is a series of requests for topics and a group of its own, and its seed decides them all. It ends early if
// the servers' states may have diverged. Both servers must be new. intended.go lists the differences that are no faults.
package main

import (
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const concurrentEpisodes = 20

// A report collects the results of all episodes.
type report struct {
	sync.Mutex
	requests int
	// The error codes that both servers returned, by request.
	agreed   map[string]bool
	intended int
	// The first example of each kind of difference, and how often that kind was seen.
	examples map[string]string
	counts   map[string]int
}

func (r *report) addDifference(kind, example string) {
	r.Lock()
	defer r.Unlock()
	if r.counts[kind]++; r.counts[kind] == 1 {
		r.examples[kind] = example
	}
}

func (r *report) addIntended() {
	r.Lock()
	defer r.Unlock()
	r.intended++
}

func main() {
	kafka := flag.String("kafka", "", "HOST:PORT of Kafka")
	polyraft := flag.String("polyraft", "", "HOST:PORT of polyraft")
	first := flag.Uint64("seed", 1, "the seed of the first episode")
	episodes := flag.Uint64("episodes", 100, "how many episodes to run")
	flag.Parse()

	addresses := [2]string{*kafka, *polyraft}
	versions := commonVersions(addresses)
	results := &report{agreed: map[string]bool{}, examples: map[string]string{}, counts: map[string]int{}}
	seeds := make(chan uint64)
	run := func(seed uint64) { newEpisode(seed, addresses, versions, results, *episodes == 1).run() }
	var workers sync.WaitGroup
	for range concurrentEpisodes {
		workers.Go(func() {
			for seed := range seeds {
				run(seed)
			}
		})
	}
	var alone []uint64
	for seed := *first; seed < *first+*episodes; seed++ {
		if seed%defaultsEvery == 0 {
			alone = append(alone, seed)
		} else {
			seeds <- seed
		}
	}
	close(seeds)
	workers.Wait()
	for _, seed := range alone {
		run(seed)
	}
	results.print(*episodes)
}

func (r *report) print(episodes uint64) {
	for _, kind := range slices.Sorted(maps.Keys(r.counts)) {
		fmt.Printf("%d times: %s\n    %s\n", r.counts[kind], kind, strings.ReplaceAll(r.examples[kind], "\n", "\n    "))
	}
	fmt.Printf("%d requests in %d episodes, %d pairs of request and error code agree, %d intended differences, %d kinds of others\n",
		r.requests, episodes, len(r.agreed), r.intended, len(r.counts))
	if len(r.counts) > 0 {
		os.Exit(1)
	}
}

type versionRange struct{ min, max int16 }

// commonVersions returns the versions of each request that both servers serve.
func commonVersions(addresses [2]string) map[int16]versionRange {
	versions := map[int16]versionRange{}
	for _, address := range addresses {
		server := connection{address: address}
		response, ok := server.call(kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse)
		if !ok {
			log.Fatalf("%s does not answer ApiVersions", address)
		}
		server.close()
		for _, api := range response.ApiKeys {
			known, ok := versions[api.ApiKey]
			if !ok {
				known = versionRange{0, api.MaxVersion}
			}
			versions[api.ApiKey] = versionRange{max(known.min, api.MinVersion), min(known.max, api.MaxVersion)}
		}
	}
	// Both advertise Produce from version 0, for the sake of librdkafka, and serve it from 3.
	versions[kmsg.Produce.Int16()] = versionRange{3, versions[kmsg.Produce.Int16()].max}
	return versions
}

// The client of rates.py and commits.py. It takes little of the cores that it shares with the servers.
//
//	load -brokers B -topic T -for 6s produce       as fast as the servers answer
//	load -brokers B -topic T -for 5s follow        at -rate, with a consumer at the end of the topic
//	load -brokers B -topic T -records N read       from the start
//	load -brokers B -topic T -for 6s commit        -producers commit transactions of -records records, one to a partition
//
// Records have keys, and producers are idempotent with acks=all. The result is one line of JSON. Any failed record ends it with 1.
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	recordBytes   = 1 << 10
	bufferedBytes = 16 << 20
	// Beyond the duration of the load.
	patience = 2 * time.Minute
)

var (
	brokers   = flag.String("brokers", "", "addresses, with commas between them")
	topic     = flag.String("topic", "", "it must exist")
	duration  = flag.Duration("for", 6*time.Second, "how long records are produced")
	rate      = flag.Int("rate", 2000, "records per second of follow")
	records   = flag.Int("records", 0, "how many to read, or to write in a transaction")
	producers = flag.Int("producers", 1, "of commit")
)

type result struct {
	Records int     `json:"records"`
	Seconds float64 `json:"seconds"`
	// From when a record was due until the consumer had it; or from a transaction's first record until its commit.
	P50Millis float64 `json:"p50_ms"`
	P99Millis float64 `json:"p99_ms"`
}

func main() {
	flag.Parse()
	load, isKnown := map[string]func(context.Context) result{"produce": produce, "follow": follow, "read": read, "commit": commit}[flag.Arg(0)]
	if !isKnown {
		log.Fatalf("load %q: must be produce, follow, read or commit", flag.Arg(0))
	}
	ctx, cancel := context.WithTimeout(context.Background(), *duration+patience)
	defer cancel()
	must(json.NewEncoder(os.Stdout).Encode(load(ctx)))
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(*brokers, ",")...))...)
	must(err)
	return client
}

type producer struct {
	client *kgo.Client
	value  []byte
	sent   int
}

func newProducer(linger time.Duration, options ...kgo.Opt) *producer {
	value := make([]byte, recordBytes)
	rand.Read(value)
	client := connect(append(options, kgo.DefaultProduceTopic(*topic), kgo.ProducerLinger(linger),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(bufferedBytes/recordBytes))...)
	return &producer{client: client, value: value}
}

func (p *producer) send(ctx context.Context, key int64) {
	record := &kgo.Record{Key: binary.LittleEndian.AppendUint64(nil, uint64(key)), Value: p.value}
	p.client.Produce(ctx, record, func(_ *kgo.Record, err error) { must(err) })
	p.sent++
}

func produce(ctx context.Context) result {
	writer, began := newProducer(5*time.Millisecond), time.Now()
	for time.Since(began) < *duration {
		writer.send(ctx, int64(writer.sent))
	}
	must(writer.client.Flush(ctx))
	return result{Records: writer.sent, Seconds: time.Since(began).Seconds()}
}

// The records of the first second are not counted: connections are made then.
func follow(ctx context.Context) result {
	began, gap := time.Now(), time.Second/time.Duration(*rate)
	count := int((*duration + time.Second) / gap)
	go func() {
		writer := newProducer(0)
		for writer.sent < count {
			due := time.Duration(writer.sent) * gap
			time.Sleep(time.Until(began.Add(due)))
			writer.send(ctx, int64(due))
		}
	}()
	var delays []time.Duration
	consume(ctx, count, func(record *kgo.Record) {
		if due := time.Duration(binary.LittleEndian.Uint64(record.Key)); due >= time.Second {
			delays = append(delays, time.Since(began)-due)
		}
	})
	return withDelays(result{Records: count, Seconds: time.Since(began).Seconds()}, delays)
}

func withDelays(r result, delays []time.Duration) result {
	slices.Sort(delays)
	r.P50Millis, r.P99Millis = delays[len(delays)/2].Seconds()*1e3, delays[len(delays)*99/100].Seconds()*1e3
	return r
}

// Each producer's first transaction is not counted: it finds the coordinator.
func commit(ctx context.Context) result {
	var ready, done sync.WaitGroup
	ready.Add(*producers)
	delays := make([][]time.Duration, *producers)
	for number := range delays {
		done.Go(func() {
			// With the default pauses, one retry would take seconds.
			const pause = 10 * time.Millisecond
			writer := newProducer(0, kgo.TransactionalID(fmt.Sprint(*topic, "-", number)), kgo.RecordPartitioner(kgo.ManualPartitioner()),
				kgo.MetadataMinAge(pause), kgo.RetryBackoffFn(func(int) time.Duration { return pause }), kgo.ConcurrentTransactionsBackoff(pause))
			writer.transact(ctx)
			ready.Done()
			ready.Wait()
			for began := time.Now(); time.Since(began) < *duration; {
				delays[number] = append(delays[number], writer.transact(ctx))
			}
		})
	}
	ready.Wait()
	began := time.Now()
	done.Wait()
	all := slices.Concat(delays...)
	return withDelays(result{Records: len(all) * *records, Seconds: time.Since(began).Seconds()}, all)
}

func (p *producer) transact(ctx context.Context) time.Duration {
	began, all := time.Now(), make([]*kgo.Record, *records)
	for partition := range all {
		all[partition] = &kgo.Record{Partition: int32(partition), Value: p.value}
	}
	must(p.client.BeginTransaction())
	must(p.client.ProduceSync(ctx, all...).FirstErr())
	must(p.client.EndTransaction(ctx, kgo.TryCommit))
	return time.Since(began)
}

func read(ctx context.Context) result {
	began := time.Now()
	consume(ctx, *records, func(*kgo.Record) {})
	return result{Records: *records, Seconds: time.Since(began).Seconds()}
}

// Reads at least `count` records from the start of the topic.
func consume(ctx context.Context, count int, each func(*kgo.Record)) {
	reader := connect(kgo.ConsumeTopics(*topic))
	for count > 0 {
		fetches := reader.PollFetches(ctx)
		must(errors.Join(fetches.Err(), ctx.Err()))
		fetches.EachRecord(each)
		count -= fetches.NumRecords()
	}
}

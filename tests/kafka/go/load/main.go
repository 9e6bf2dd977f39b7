// The client of rates.py. It takes little of the cores that it shares with the servers.
//
//	load -brokers B -topic T -for 6s produce       as fast as the servers answer
//	load -brokers B -topic T -for 5s follow        at -rate, with a consumer at the end of the topic
//	load -brokers B -topic T -records N read       from the start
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
	"log"
	"os"
	"slices"
	"strings"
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
	brokers  = flag.String("brokers", "", "addresses, with commas between them")
	topic    = flag.String("topic", "", "it must exist")
	duration = flag.Duration("for", 6*time.Second, "how long records are produced")
	rate     = flag.Int("rate", 2000, "records per second of follow")
	records  = flag.Int("records", 0, "how many to read")
)

type result struct {
	Records int     `json:"records"`
	Seconds float64 `json:"seconds"`
	// From when a record was due until the consumer had it.
	P99Millis float64 `json:"p99_ms"`
}

func main() {
	flag.Parse()
	load, isKnown := map[string]func(context.Context) result{"produce": produce, "follow": follow, "read": read}[flag.Arg(0)]
	if !isKnown {
		log.Fatalf("load %q: must be produce, follow or read", flag.Arg(0))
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

func newProducer(linger time.Duration) *producer {
	value := make([]byte, recordBytes)
	rand.Read(value)
	client := connect(kgo.DefaultProduceTopic(*topic), kgo.ProducerLinger(linger),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(bufferedBytes/recordBytes))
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
	slices.Sort(delays)
	p99 := delays[len(delays)*99/100]
	return result{Records: count, Seconds: time.Since(began).Seconds(), P99Millis: p99.Seconds() * 1e3}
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

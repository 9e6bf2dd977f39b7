package main

// Requests that write and read partitions.

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type producer struct {
	name  string
	epoch int16
	// The batches that each partition has accepted.
	accepted map[place][]*batch
}

func (e *episode) logSteps() []func() {
	return []func(){e.produce, e.produce, e.produce, e.produceIdempotently, e.produceIdempotently, e.produceIdempotently,
		e.produceIdempotently, e.fetch, e.fetch, e.fetch, e.listOffsets, e.listOffsets, e.deleteRecords, e.offsetForLeaderEpoch}
}

func (e *episode) produce() {
	places := e.places()
	batches := []*batch{e.validBatch(), e.validBatch()}
	if e.chance(25) {
		e.spoil(batches[0])
	}
	isUnreadable := slices.Contains(e.notes, "unknown format") || slices.Contains(e.notes, "unknown codec")
	if isUnreadable && (len(places) > 1 || !e.exists(places[0])) {
		e.note("unreadable header and more")
	}
	e.sendBatches(places, batches)
}

// sendBatches returns whether the first batch was appended.
func (e *episode) sendBatches(places []place, batches []*batch) bool {
	request := versioned(e, kmsg.NewPtrProduceRequest())
	request.Acks, request.TimeoutMillis = pick[int16](e, -1, 1), int32(waitMax.Milliseconds())
	if e.unusual(2, "bad acks") {
		request.Acks = 2
	}
	response, _ := e.both(request, func(s *side) {
		request.Topics = []kmsg.ProduceRequestTopic{{Topic: places[0].topic}}
		for index, at := range places {
			request.Topics[0].Partitions = append(request.Topics[0].Partitions,
				kmsg.ProduceRequestTopicPartition{Partition: at.partition, Records: batches[index].encode(s)})
		}
	}).(*kmsg.ProduceResponse)
	if response == nil {
		return false
	}
	before := e.end(places[0])
	for _, result := range response.Topics[0].Partitions {
		if t := e.topics[places[0].topic]; result.ErrorCode == 0 {
			count := int64(batches[result.Partition-places[0].partition].NumRecords)
			t.ends[result.Partition] = max(t.ends[result.Partition], result.BaseOffset+count)
			t.hasClockTimes = t.hasClockTimes || result.LogAppendTime >= 0
		} else if result.ErrorCode == kerr.UnknownTopicOrPartition.Code {
			// This client gives the batch up. Unlike Kafka, polyraft would await its retry on this connection.
			e.sides[1].close()
		}
	}
	return e.end(places[0]) > before
}

func (e *episode) initProducer() {
	p := &producer{name: fmt.Sprint("p", len(e.producers)), accepted: map[place][]*batch{}}
	request := versioned(e, kmsg.NewPtrInitProducerIDRequest())
	var responses [2]kmsg.Response
	for at, s := range e.sides {
		waitUntil("a producer id", func() bool {
			response := s.call(request).(*kmsg.InitProducerIDResponse)
			responses[at], s.producers[p.name] = response, response.ProducerID
			return response.ErrorCode == 0
		})
	}
	e.compare(request, responses)
	e.producers = append(e.producers, p)
}

func (e *episode) produceIdempotently() {
	if len(e.producers) == 0 || e.chance(4) {
		e.initProducer()
	}
	p, at, b := pick(e, e.producers...), e.place(), e.validBatch()
	b.producer, b.ProducerEpoch, b.FirstSequence = p.name, p.epoch, 0
	earlier := p.accepted[at]
	if len(earlier) == 0 {
		e.note("first batch of the producer")
	} else if last := earlier[len(earlier)-1]; last.ProducerEpoch == p.epoch {
		b.FirstSequence = last.FirstSequence + last.NumRecords
	}
	switch {
	case len(earlier) > 0 && e.unusual(20, "duplicate"):
		b = earlier[len(earlier)-1-e.IntN(min(len(earlier), 7))]
	case e.unusual(8, "gap"):
		b.FirstSequence += 1 + e.Int32N(3)
	case e.unusual(5, "earlier sequence"):
		b.FirstSequence--
	case e.unusual(6, "new epoch"):
		p.epoch++
		b.ProducerEpoch, b.FirstSequence = p.epoch, pick(e, 0, 0, b.FirstSequence)
	case p.epoch > 0 && e.unusual(10, "old epoch"):
		b.ProducerEpoch--
	}
	if slices.ContainsFunc(earlier, func(old *batch) bool { return old.FirstSequence == b.FirstSequence }) {
		e.note("retry")
	}
	if e.sendBatches([]place{at}, []*batch{b}) {
		p.accepted[at] = append(earlier, b)
	}
}

// offset returns an offset in the partition or near it.
func (e *episode) offset(at place) int64 {
	end := e.end(at)
	if e.chance(25) {
		return pick(e, -2, -1, 0, end, end, end+1, end+100)
	}
	return e.Int64N(end + 1)
}

// leaderEpoch returns a function that gives none, the current one or a later one, in each server's numbers.
func (e *episode) leaderEpoch() func(*side, place) int32 {
	if e.chance(50) {
		return func(*side, place) int32 { return -1 }
	}
	ahead := int32(0)
	if e.unusual(10, "later leader epoch") {
		ahead = 1
	}
	return func(s *side, at place) int32 { return s.epochs[at] + ahead }
}

func (e *episode) fetch() {
	request := versioned(e, kmsg.NewPtrFetchRequest())
	request.IsolationLevel, request.SessionEpoch = pick[int8](e, 0, 1), -1
	request.MaxWaitMillis, request.MinBytes = pick[int32](e, 0, 0, 20), pick[int32](e, 0, 1, 1<<20)
	places, epoch := e.places(), e.leaderEpoch()
	limit := func() int32 {
		// Kafka fills a limit with a part of a batch, which leaves less for the next partition.
		if len(places) > 1 {
			return pick[int32](e, 0, 1, 1<<20, 1<<20)
		}
		return pick(e, 0, 1, e.Int32N(500), e.Int32N(5000), 1<<20, 1<<20)
	}
	request.MaxBytes = limit()
	request.Topics = []kmsg.FetchRequestTopic{{Topic: places[0].topic}}
	for _, at := range places {
		wanted := kmsg.NewFetchRequestTopicPartition()
		wanted.Partition, wanted.FetchOffset, wanted.PartitionMaxBytes = at.partition, e.offset(at), limit()
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, wanted)
	}
	e.both(request, func(s *side) {
		for index, at := range places {
			request.Topics[0].Partitions[index].CurrentLeaderEpoch = epoch(s, at)
		}
		request.Topics[0].TopicID = s.id(places[0].topic)
	})
}

func (e *episode) listOffsets() {
	const latest, earliest, newest, earliestLocal, latestTiered, earliestPending = -1, -2, -3, -4, -5, -6
	request := versioned(e, kmsg.NewPtrListOffsetsRequest())
	request.IsolationLevel = pick[int8](e, 0, 1)
	places, epoch := e.places(), e.leaderEpoch()
	if e.unusual(3, "named twice") {
		places = []place{places[0], places[0]}
	}
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: places[0].topic}}
	for _, at := range places {
		timestamp := firstTimestamp + e.Int64N(timeSpan/5+40)*5
		if e.chance(40) {
			timestamp = pick[int64](e, latest, earliest, newest, newest, 0, earliestLocal, latestTiered, earliestPending)
		}
		// Which records share a millisecond differs between two servers.
		if t := e.topics[at.topic]; timestamp == newest && t != nil && t.hasClockTimes {
			timestamp = latest
		}
		if timestamp == newest && e.trimmed[at] {
			e.note("largest timestamp after a deletion")
		}
		request.Topics[0].Partitions = append(request.Topics[0].Partitions,
			kmsg.ListOffsetsRequestTopicPartition{Partition: at.partition, Timestamp: timestamp})
	}
	e.both(request, func(s *side) {
		for index, at := range places {
			request.Topics[0].Partitions[index].CurrentLeaderEpoch = epoch(s, at)
		}
	})
}

func (e *episode) deleteRecords() {
	request := versioned(e, kmsg.NewPtrDeleteRecordsRequest())
	places := e.places()
	request.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: places[0].topic}}
	for _, at := range places {
		offset := min(e.offset(at), pick(e, e.end(at)/3, e.end(at)+1))
		e.trimmed[at] = e.trimmed[at] || offset != 0
		request.Topics[0].Partitions = append(request.Topics[0].Partitions,
			kmsg.DeleteRecordsRequestTopicPartition{Partition: at.partition, Offset: offset})
	}
	e.both(request)
}

func (e *episode) offsetForLeaderEpoch() {
	request := versioned(e, kmsg.NewPtrOffsetForLeaderEpochRequest())
	request.ReplicaID = -1
	at, current, wanted := e.place(), e.leaderEpoch(), e.leaderEpoch()
	e.both(request, func(s *side) {
		request.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: at.topic, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{
			{Partition: at.partition, CurrentLeaderEpoch: current(s, at), LeaderEpoch: wanted(s, at)}}}}
	})
}

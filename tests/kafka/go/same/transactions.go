package main

// Requests of transactional producers. An episode speaks the older protocol or that of KIP-890, as a client does.

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// One in so many episodes has transactions.
const transactionsEvery = 5

// The first version of each request in the protocol of KIP-890.
var raisingVersions = map[kmsg.Key]int16{kmsg.Produce: 12, kmsg.TxnOffsetCommit: 5, kmsg.EndTxn: 5}

// Clients repeat a request after these codes.
var transientCodes = []string{"CONCURRENT_TRANSACTIONS", "COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR"}

type transactor struct {
	name      string
	epoch     int16
	sequences map[place]int32
}

func (e *episode) transactionSteps() []func() {
	e.raisesEpochs = e.chance(50)
	for _, name := range []string{"t0", "t1"} {
		e.transactors = append(e.transactors, &transactor{name: e.name(name)})
		e.findTransactionCoordinator(e.name(name))
	}
	for _, t := range e.transactors {
		for e.sides[0].producers[t.name] = -1; e.sides[0].producers[t.name] < 0; {
			e.initTransactor(t)
		}
	}
	with := func(step func(*transactor)) func() { return func() { step(pick(e, e.transactors...)) } }
	write, end := with(e.produceInTransaction), with(e.endTransaction)
	return []func(){write, write, write, write, write, end, end, end, with(e.commitInTransaction), with(e.commitInTransaction),
		with(e.initTransactor), with(e.describeTransaction), e.listTransactions, e.produce, e.fetch, e.fetch, e.fetch,
		e.listOffsets, e.fetchOffsets, e.fetchOffsets, e.commit, e.deleteRecords}
}

// inProtocol gives the request a random version of the episode's protocol.
func inProtocol[R kmsg.Request](e *episode, request R) R {
	for (versioned(e, request).GetVersion() >= raisingVersions[kmsg.Key(request.Key())]) != e.raisesEpochs {
	}
	return request
}

// patiently is `both` for a request that clients repeat while a coordinator is busy.
func (e *episode) patiently(request kmsg.Request, adapt func(*side)) kmsg.Response {
	var responses [2]kmsg.Response
	for at, s := range e.sides {
		adapt(s)
		waitUntil("a coordinator", func() bool {
			responses[at] = s.call(request)
			for path, value := range e.flatten(s, responses[at]) {
				if isErrorCode(path) && slices.Contains(transientCodes, value) {
					return false
				}
			}
			return true
		})
	}
	e.compare(request, responses)
	return responses[0]
}

// identityOf returns a function that gives the producer's id, and an epoch; either may be wrong.
func (e *episode) identityOf(t *transactor) (func(*side) int64, int16) {
	switch {
	case t.epoch > 0 && e.unusual(6, "old epoch"):
		return func(s *side) int64 { return s.producers[t.name] }, t.epoch - 1
	case e.unusual(2, "later epoch"):
		return func(s *side) int64 { return s.producers[t.name] }, t.epoch + 1
	case e.unusual(2, "other producer id"):
		return func(*side) int64 { return 1 << 50 }, t.epoch
	}
	return func(s *side) int64 { return s.producers[t.name] }, t.epoch
}

func (e *episode) findTransactionCoordinator(id string) {
	request := versioned(e, kmsg.NewPtrFindCoordinatorRequest())
	request.Version = max(request.Version, 1)
	request.CoordinatorType, request.CoordinatorKey, request.CoordinatorKeys = 1, id, []string{id}
	e.patiently(request, func(*side) {})
}

func (e *episode) initTransactor(t *transactor) {
	request := versioned(e, kmsg.NewPtrInitProducerIDRequest())
	request.TransactionalID, request.TransactionTimeoutMillis = &t.name, 900_000
	if e.unusual(10, "bad timeout") {
		request.TransactionTimeoutMillis = pick[int32](e, 0, 900_001)
	}
	keepsID := t.sequences != nil && request.Version >= 3 && e.unusual(50, "same producer")
	var responses [2]kmsg.Response
	for at, s := range e.sides {
		if keepsID {
			request.ProducerID, request.ProducerEpoch = s.producers[t.name], t.epoch
		}
		waitUntil("a producer id", func() bool {
			response := s.call(request).(*kmsg.InitProducerIDResponse)
			if responses[at] = response; response.ErrorCode == 0 {
				s.producers[t.name] = response.ProducerID
			}
			return !kerr.IsRetriable(kerr.ErrorForCode(response.ErrorCode)) && response.ErrorCode != kerr.ConcurrentTransactions.Code
		})
	}
	e.compare(request, responses)
	if response := responses[0].(*kmsg.InitProducerIDResponse); response.ErrorCode == 0 {
		t.epoch, t.sequences = response.ProducerEpoch, map[place]int32{}
	}
	e.awaitMarkers(t)
}

func (e *episode) addPartition(t *transactor, at place) {
	request := versioned(e, kmsg.NewPtrAddPartitionsToTxnRequest())
	id, epoch := e.identityOf(t)
	request.TransactionalID, request.ProducerEpoch = t.name, epoch
	request.Topics = []kmsg.AddPartitionsToTxnRequestTopic{{Topic: at.topic, Partitions: []int32{at.partition}}}
	e.patiently(request, func(s *side) { request.ProducerID = id(s) })
}

func (e *episode) produceInTransaction(t *transactor) {
	at := e.place()
	if !e.raisesEpochs {
		if e.unusual(8, "not added") {
			e.notes = nil
		} else {
			e.addPartition(t, at)
		}
	}
	request, b := inProtocol(e, kmsg.NewPtrProduceRequest()), e.validBatch()
	request.TransactionID, request.Acks, request.TimeoutMillis = &t.name, -1, int32(waitMax.Milliseconds())
	b.Attributes = b.Attributes&3 | transactionalBit
	b.producer, b.ProducerEpoch, b.FirstSequence = t.name, t.epoch, t.sequences[at]
	if t.epoch > 0 && e.unusual(6, "old epoch") {
		b.ProducerEpoch--
	}
	response := e.patiently(request, func(s *side) {
		sent := kmsg.ProduceRequestTopicPartition{Partition: at.partition, Records: b.encode(s)}
		request.Topics = []kmsg.ProduceRequestTopic{{Topic: at.topic, Partitions: []kmsg.ProduceRequestTopicPartition{sent}}}
	}).(*kmsg.ProduceResponse)
	if result := response.Topics[0].Partitions[0]; result.ErrorCode == 0 {
		t.sequences[at] += b.NumRecords
		e.topics[at.topic].ends[at.partition] = result.BaseOffset + int64(b.NumRecords)
	} else if result.ErrorCode == kerr.UnknownTopicOrPartition.Code {
		// As in sendBatches.
		e.sides[1].close()
	}
}

func (e *episode) commitInTransaction(t *transactor) {
	if !e.raisesEpochs && e.chance(92) {
		request := versioned(e, kmsg.NewPtrAddOffsetsToTxnRequest())
		id, epoch := e.identityOf(t)
		request.TransactionalID, request.ProducerEpoch, request.Group = t.name, epoch, e.group.name
		e.patiently(request, func(s *side) { request.ProducerID = id(s) })
	}
	request, at := inProtocol(e, kmsg.NewPtrTxnOffsetCommitRequest()), e.place()
	id, epoch := e.identityOf(t)
	request.TransactionalID, request.ProducerEpoch, request.Group, request.Generation = t.name, epoch, e.group.name, -1
	offset := kmsg.TxnOffsetCommitRequestTopicPartition{Partition: at.partition, Offset: e.Int64N(100), LeaderEpoch: -1}
	request.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: at.topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{offset}}}
	e.patiently(request, func(s *side) { request.ProducerID = id(s) })
	e.observe()
}

func (e *episode) endTransaction(t *transactor) {
	request := inProtocol(e, kmsg.NewPtrEndTxnRequest())
	id, epoch := e.identityOf(t)
	request.TransactionalID, request.ProducerEpoch, request.Commit = t.name, epoch, e.chance(60)
	response := e.patiently(request, func(s *side) { request.ProducerID = id(s) }).(*kmsg.EndTxnResponse)
	if response.ErrorCode == 0 && e.raisesEpochs && response.ProducerEpoch != t.epoch {
		t.epoch, t.sequences = response.ProducerEpoch, map[place]int32{}
	}
	e.awaitMarkers(t)
}

func describeTransactionRequest(t *transactor) *kmsg.DescribeTransactionsRequest {
	return &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{t.name}}
}

// awaitMarkers returns when neither server still ends a transaction of `t`.
func (e *episode) awaitMarkers(t *transactor) {
	for _, s := range e.sides {
		waitUntil("markers", func() bool {
			state := s.call(describeTransactionRequest(t)).(*kmsg.DescribeTransactionsResponse).TransactionStates[0].State
			return !slices.Contains([]string{"PrepareCommit", "PrepareAbort", "PrepareEpochFence"}, state)
		})
	}
}

func (e *episode) describeTransaction(t *transactor) {
	e.both(describeTransactionRequest(t))
}

func (e *episode) listTransactions() {
	request := versioned(e, kmsg.NewPtrListTransactionsRequest())
	request.StateFilters = pick(e, nil, []string{"Ongoing"}, []string{"CompleteCommit", "Empty", "Asleep"})
	e.both(request, func(s *side) {
		request.ProducerIDFilters = []int64{s.producers[e.transactors[0].name], s.producers[e.transactors[1].name]}
	})
}

// noteBesideTransactions notes the earlier requests after which the servers describe transactions differently.
func (e *episode) noteBesideTransactions(key kmsg.Key) {
	e.sent[key] = true
	for _, earlier := range []kmsg.Key{kmsg.DeleteRecords, kmsg.DeleteTopics, kmsg.OffsetCommit} {
		if e.transactors != nil && e.sent[earlier] {
			e.note("transactions and " + earlier.Name())
		}
	}
}

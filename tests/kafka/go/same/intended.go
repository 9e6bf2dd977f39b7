package main

// The differences from Kafka that are intended. Every other one is a fault.

import (
	"fmt"
	"slices"
	"strings"
)

// The note is one that the episode has made about the request. An empty column matches anything.
var intended = []struct{ api, note, field, kafka, polyraft, reason string }{
	{"Produce", "first batch of the producer", "ErrorCode", noError, "NOT_LEADER_FOR_PARTITION",
		"A new producer that does not start at sequence 0 must retry once, so that no batch overtakes a refused first one (KAFKA-15591)."},
	{"Produce", "wrong offset of a record", "ErrorCode", "", "INVALID_RECORD",
		"Batches are stored as they came. Kafka rewrites some of these and stores others with wrong offsets."},
	{"Produce", "", "ErrorCode", "UNKNOWN_SERVER_ERROR", "INVALID_RECORD",
		"Kafka has no error code of its own for some malformed batches."},
	{"Produce", "unreadable header and more", "ErrorCode", "", "",
		"Each partition gets its own result. Kafka fails the whole request for a batch of an unknown format or codec."},
	{"Produce", "bad acks", "ErrorCode", "", "INVALID_REQUIRED_ACKS",
		"A bad value of acks is reported before a bad batch."},
	{"Produce", "retry", "LogAppendTime", "", "-1",
		"For a duplicate, Kafka reports the producer's timestamp as a log append time."},
	{"EndTxn", "old epoch", "ErrorCode", "INVALID_TXN_STATE", "PRODUCER_FENCED",
		"For a commit after an abort, which a timeout may have made. Kafka's code ends a thread of Streams."},
	{"Fetch", "transactions and DeleteRecords", "LastStableOffset", "", "",
		"It is never below the log's start. Kafka's can be."},
	{"DescribeTransactions", "transactions and DeleteTopics", "Topics.Partitions", "", "",
		"A deleted topic is no longer in a transaction. Kafka keeps its name."},
	{"DescribeTransactions", "transactions and DeleteTopics", "Topics.Topic", "", "",
		"The same."},
	{"OffsetFetch", "transactions and OffsetCommit", "ErrorCode", "UNSTABLE_OFFSET_COMMIT", noError,
		"An offset is stable if no open transaction can replace it, since it is the later one."},
	{"ListOffsets", "largest timestamp after a deletion", "", "", "",
		"Kafka may return a record that DeleteRecords has deleted."},
	{"OffsetCommit", "", "ErrorCode", "GROUP_ID_NOT_FOUND", "ILLEGAL_GENERATION",
		"As before version 9, so that the members of a group that a restore has lost join again."},
	{"AlterConfigs", "numbers of new topics", "ErrorCode", "INVALID_REQUEST", "",
		"They can be set for the cluster. Kafka takes them only from a broker's file."},
	{"IncrementalAlterConfigs", "numbers of new topics", "ErrorCode", "INVALID_REQUEST", "",
		"The same."},
	{"DescribeGroups", "rebalancing", "MemberAssignment", "", `""`,
		"During a rebalance no assignment is in force. Kafka 3 hides the old one too."},
}

type difference struct {
	api   string
	notes []string
	field string
	// The field's values.
	kafka, polyraft string
}

func (d difference) isIntended() bool {
	matches := func(column, value string) bool { return column == "" || column == value }
	for _, row := range intended {
		hasNote := row.note == "" || slices.Contains(d.notes, row.note)
		if hasNote && row.api == d.api && strings.HasSuffix(d.field, row.field) && matches(row.kafka, d.kafka) && matches(row.polyraft, d.polyraft) {
			return true
		}
	}
	return false
}

// kind is equal for differences that probably have one cause.
func (d difference) kind() string {
	if isErrorCode(d.field) {
		return fmt.Sprintf("%s %s: Kafka %s, polyraft %s", d.api, d.field, d.kafka, d.polyraft)
	}
	return d.api + " " + d.field
}
